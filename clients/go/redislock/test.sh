#!/usr/bin/env bash
# Lints the package, and tests it on each server of REDISLOCK_SERVERS. Arguments go to `go test`, as in `-run Cluster`.
set -euo pipefail
cd "$(dirname "$0")"
root=$(cd ../../.. && pwd)
export REDISLOCK_SERVERS_DIR=${REDISLOCK_SERVERS_DIR:-$root/target/servers}
export REDISLOCK_MODULE=${REDISLOCK_MODULE:-$root/target/release/libredislock.so}

gofmt -d .
go mod tidy -diff
# With the same flag as the tests, the libraries are compiled once.
go vet -race ./...
servers=${REDISLOCK_SERVERS:-default}
for server in ${servers//,/ }; do
    # The test of the README compiles the libraries again, which takes minutes on a busy machine.
    REDISLOCK_SERVERS=$server go test -race -count 1 -timeout 30m -parallel 4 "$@" ./...
done
