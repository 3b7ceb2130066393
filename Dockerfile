# An official image of Redis or Valkey, with the module. docs/containers.md says how to use it.
# The default is not pinned to a tested version, because that might not read the files of a newer server.
ARG SERVER=redis:8
# What SERVER is built on: debian or alpine. They have different C libraries.
ARG SYSTEM=debian
# Where the module comes from: `source` compiles it, or name an image of packaging/modules.Dockerfile.
ARG MODULES=source

# A module runs on the glibc that it was built with, and on every newer one. So this is the oldest Debian of the images.
FROM rust:1-slim-bookworm AS tools-debian
RUN apt-get update && apt-get install -y --no-install-recommends libclang-dev
ENV LIBC=glibc

FROM rust:1-alpine AS tools-alpine
RUN apk add --no-cache build-base clang-dev
# With a static musl, Rust makes no shared library, and bindgen can't load libclang. Build scripts get this flag only
# if cargo runs without --target.
ENV LIBC=musl RUSTFLAGS="-C target-feature=-crt-static"

FROM tools-${SYSTEM} AS source
WORKDIR /source
COPY . .
RUN cargo build --release --locked --package redislock \
    && mkdir -p "/usr/lib/redislock/$LIBC" \
    && strip --strip-debug -o "/usr/lib/redislock/$LIBC/libredislock.so" target/release/libredislock.so

FROM ${MODULES} AS modules

FROM ${SERVER}
COPY --from=modules /usr/lib/redislock /tmp/redislock/
COPY redis.conf.example packaging/*.sh /tmp/redislock/
RUN sh /tmp/redislock/image.sh && rm -r /tmp/redislock
