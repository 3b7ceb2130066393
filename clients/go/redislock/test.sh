#!/usr/bin/env bash
# Lints the package, and tests it on each server of REDISLOCK_SERVERS with the newest Go and go-redis, and on the first
# one with the oldest. Arguments go to `go test`, as in `-run Cluster`.
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source=clients/go/redislock/versions.sh
. ./versions.sh

root=$(cd ../../.. && pwd)
export REDISLOCK_SERVERS_DIR=${REDISLOCK_SERVERS_DIR:-$root/target/servers}
export REDISLOCK_MODULE=${REDISLOCK_MODULE:-$root/target/release/libredislock.so}
servers=${REDISLOCK_SERVERS:-default}

gofmt -d .
with_oldest go mod tidy -diff
with_newest go mod tidy -diff
# With the same flag as the tests, the libraries are compiled once.
with_newest go vet -race ./...

# The tests wait much more than they compute.
flags=(-count 1 -timeout 30m -parallel 12)

# The README's install is tested here, to show that it raises neither version.
REDISLOCK_SERVERS=${servers%%,*} with_oldest go test -vet off "${flags[@]}" "$@" .

for server in ${servers//,/ }; do
    REDISLOCK_SERVERS=$server with_newest go test -race "${flags[@]}" -skip Readme "$@" .
done
