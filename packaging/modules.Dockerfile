# Only the modules, for init containers: /usr/lib/redislock/glibc/libredislock.so and .../musl/libredislock.so.
# Its context is target/dist, with the archives of `make dist`. docs/containers.md says how to use it.
FROM scratch AS archives
ARG TARGETARCH
ADD redislock-*-linux-${TARGETARCH}-glibc.tar.gz /glibc/
ADD redislock-*-linux-${TARGETARCH}-musl.tar.gz /musl/

# An init container needs `cp`.
FROM busybox:stable
COPY --from=archives /glibc/*/libredislock.so /glibc/*/LICENSE-* /usr/lib/redislock/glibc/
COPY --from=archives /musl/*/libredislock.so /usr/lib/redislock/musl/
USER 65534
