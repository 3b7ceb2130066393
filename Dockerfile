# An official image of Redis or Valkey, with the module. docs/containers.md says how to use it.
ARG SERVER=redis:8
# What SERVER is built on: debian or alpine. They have different C libraries.
ARG SYSTEM=debian

# A module runs on the glibc that it was built with, and on every newer one. So this is the oldest Debian of the images.
FROM rust:1-slim-bookworm AS tools-debian
RUN apt-get update && apt-get install -y --no-install-recommends libclang-dev

FROM rust:1-alpine AS tools-alpine
RUN apk add --no-cache build-base clang-dev
# With a static musl, Rust makes no shared library, and bindgen can't load libclang. Build scripts get this flag only
# if cargo runs without --target.
ENV RUSTFLAGS="-C target-feature=-crt-static"

FROM tools-${SYSTEM} AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked --package redislock && strip --strip-debug target/release/libredislock.so
# A container's clients come from outside. As in the official images, the published ports decide who can connect.
RUN sed -e '/^bind /d' -e '/^protected-mode /d' redis.conf.example >redis.conf

FROM ${SERVER}
# Rust catches panics with libgcc_s. Debian always has it.
RUN if [ -e /etc/alpine-release ]; then apk add --no-cache libgcc; fi
COPY --from=build /source/target/release/libredislock.so /usr/lib/redis/modules/libredislock.so
COPY --from=build /source/redis.conf /etc/redislock/redis.conf
# The entry point of each image puts its own server before a .conf file, and starts it without the rights of root.
CMD ["/etc/redislock/redis.conf"]
