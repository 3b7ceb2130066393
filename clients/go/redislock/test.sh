#!/usr/bin/env bash
# Tests the package on the first of REDISLOCK_SERVERS, with the newest Go and go-redis. THOROUGH=yes adds the oldest
# versions, and the other servers. Arguments go to `go test`, as in `-run Cluster`.
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source=clients/go/redislock/versions.sh
. ./versions.sh

root=$(cd ../../.. && pwd)
export REDISLOCK_SERVERS_DIR=${REDISLOCK_SERVERS_DIR:-$root/target/servers}
export REDISLOCK_MODULE=${REDISLOCK_MODULE:-$root/target/release/libredislock.so}
servers=${REDISLOCK_SERVERS:-default}

if [[ ${REDISLOCK_LATEST:-} == yes ]]; then
    mkdir -p "$root/target/clients-go"
    cp newest.mod newest.sum "$root/target/clients-go"
    newest_modules=$root/target/clients-go/newest.mod
    with_newest go get -t github.com/redis/go-redis/v9@latest .
fi

# The tests wait much more than they compute.
flags=(-count 1 -timeout 30m -parallel 12)

REDISLOCK_SERVERS=${servers%%,*} with_newest go test -race "${flags[@]}" -skip ReadmeInstalls "$@" .
[[ ${THOROUGH:-} == yes ]] || exit 0

# The README's install is tested here, to show that it raises neither version.
REDISLOCK_SERVERS=${servers%%,*} with_oldest go test -vet off "${flags[@]}" "$@" .

IFS=, read -ra names <<<"$servers"
for server in "${names[@]:1}"; do
    REDISLOCK_SERVERS=$server with_newest go test -race "${flags[@]}" -skip 'Readme|Matrix' "$@" .
done
