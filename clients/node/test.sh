#!/usr/bin/env bash
# Runs the tests against the package that build.sh has installed. REDISLOCK_MODULE is the module that the servers load.
# A word after the command selects the files that have it in their name, or if there is none, the tests that have.
# It uses the first of REDISLOCK_SERVERS. THOROUGH=yes adds the others, and the oldest ioredis and node-redis.
# REDISLOCK_LATEST=yes takes the registry's newest versions in place of the pinned ones.
# The slow tests, *.scene.ts, do not run with REDISLOCK_SCENES=no.
set -euo pipefail
cd "$(dirname "$0")"
root=$(cd ../.. && pwd)
# shellcheck source=scripts/results.sh
. "$root/scripts/results.sh"
export REDISLOCK_ROOT=$root
export REDISLOCK_SERVERS_DIR=${REDISLOCK_SERVERS_DIR:-$root/target/servers}
export REDISLOCK_MODULE=${REDISLOCK_MODULE:-$root/target/release/libredislock.so}

./build.sh
cd "$root/target/clients-node/installed"

word=${1:-}
options=(--test-force-exit --test-timeout=300000 --test-concurrency=3)
options+=(--test-reporter=spec --test-reporter-destination=stdout --test-reporter=tap --test-reporter-destination=report.tap)

shopt -s nullglob
find_files() { # WORD
    tests=(test/dist/*"$1"*.test.js)
    scenes=(test/dist/*"$1"*.scene.js)
    [[ ${REDISLOCK_SCENES:-} != no ]] || scenes=()
}

pattern=''
find_files "$word"
if ((${#tests[@]} + ${#scenes[@]} == 0)); then
    find_files ''
    # shellcheck disable=SC2001,SC2016 # it escapes each special character
    pattern=$(sed 's/[][\\.*+?^$(){}|]/\\&/g' <<<"$word")
    options+=("--test-name-pattern=$pattern")
fi

servers=${REDISLOCK_SERVERS:-default}
[[ ${THOROUGH:-} == yes ]] || servers=${servers%%,*}

for server in ${servers//,/ }; do
    REDISLOCK_SERVERS=$server node --test "${options[@]}" "${scenes[@]}" "${tests[@]}"

    # Node.js passes if the pattern selects nothing, and reports the other tests as `ok` with a SKIP.
    if [[ -n $pattern ]] && ! grep -qE "^ *ok [0-9]+ - .*$pattern" <(grep -v ' # SKIP' report.tap); then
        echo "node: no file and no test has '$word' in its name" >&2
        exit "$NO_TEST"
    fi

    # The slow tests and the oldest libraries run on the first server only.
    scenes=()
    unset THOROUGH
    ((${#tests[@]})) || break
done
