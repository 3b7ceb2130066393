#!/usr/bin/env bash
# Tests the package on the first of REDISLOCK_SERVERS, with the newest go-redis. THOROUGH=yes adds the oldest
# go-redis, and the other servers. Arguments go to `go test`, as in `-run Cluster`.
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source=clients/go/redislock/versions.sh
. ./versions.sh
# shellcheck source=scripts/results.sh
. ../../../scripts/results.sh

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

log=$(mktemp)
trap 'rm -f "$log"' EXIT

# shellcheck disable=SC2317 # run_part calls it
go_test() { # SERVER VERSIONS ARGUMENT...
    # The tests wait much more than they compute.
    REDISLOCK_SERVERS=$1 "$2" go test -count 1 -timeout 30m -parallel $((6 * $(nproc))) "${@:3}" . | tee "$log" || return

    ! grep -qF '[no tests to run]' "$log" || return "$NO_TEST"
}

IFS=, read -ra names <<<"$servers"
run_part go_test "${names[0]}" with_newest -race -skip ReadmeInstalls "$@"
[[ ${THOROUGH:-} == yes ]] || exit "$result"

# The README's install is tested here, to show that it does not upgrade go-redis.
run_part go_test "${names[0]}" with_oldest -vet off "$@"

for server in "${names[@]:1}"; do
    run_part go_test "$server" with_newest -race -skip 'Readme|Matrix' "$@"
done
exit "$result"
