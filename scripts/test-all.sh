#!/usr/bin/env bash
# test-all.sh MODULE: `make test`, and then what `make test-all` adds to it, with the release build of the module.
set -euo pipefail
cd "$(dirname "$0")/.."
module=$1

# `make test` often leaves a processor idle. The optimized builds use that time, at the lowest priority. They are stopped
# when it ends, and the steps that need them finish them.
set -m
nice -n 19 make release </dev/null &>/dev/null &
head_start=$!
set +m
trap 'kill -- "-$head_start" 2>/dev/null || true' EXIT
make lint-workflows test
kill -- "-$head_start" 2>/dev/null || true
trap - EXIT

first=$(scripts/servers.sh)
main=$(scripts/servers.sh all | tr , ' ')
every=$(scripts/servers.sh all module | tr , ' ')
production=$(scripts/servers.sh production | tr , ' ')
too_old=$(scripts/servers.sh refusal)
# `make test` has run the Rust client, the program, Python and Node.js on the first server.
further=$(xargs <<<"${main/$first/}")

run() {
    echo "test-all: after $SECONDS s: make $*"
    make MODULE="$module" "$@"
}

rust() {
    for server in $every; do
        if [[ " $further " == *" $server "* ]]; then run integration SERVER="$server"; else run module SERVER="$server"; fi
    done
    # With the debug build, which asserts that the server calls it on the main thread.
    for server in $production; do make module SERVER="$server"; done
    run module SERVER="$every" TEST="--ignored --skip soak --skip valgrind --skip too_old"
    [[ -z $too_old ]] || run module SERVER="$too_old" TEST="--ignored too_old"
    run planted
    # The worlds that send LOCK.GUARD and have an append-only file, a replica or slots. Their seeds choose the server.
    [[ -z $production ]] || run worlds SERVER="$production" TEST="one_server_that_syncs failover promotion cluster"
    # With the debug build: optimized code branches on unused bytes, and valgrind reports that.
    make valgrind
}

languages() {
    run java go recipes monitoring SERVER="${main:-$first}"
    run clients-planted
    run containers SERVER="${production//+production/}"
    run python-versions
    # The oldest libraries of the Node.js package need only one server.
    local libraries=all
    for server in $further; do
        REDISLOCK_LIBRARIES=$libraries run python node SERVER="$server"
        libraries=newest
    done
    REDISLOCK_MODULE=$module clients/node/test-install.sh
    run operations SERVER="${main:-$first}"
}

builds() {
    run package-test rust-install platforms
    run fuzz SECONDS=24
}

# Tests on servers wait more than they compute, so three groups run side by side. Those with the shortest leases get the
# processor first.
start() { # GROUP NICENESS
    (renice --priority "$2" --pid "$BASHPID" >/dev/null || true; "$1") 2>&1 |
        sed --unbuffered "s/^/$1: /" | tee "target/test-all-$1.log"
}

# The other groups have written on since a failure, so its report comes once more, without backtraces.
repeat_failure() { # LOG
    grep -vE '^\w+: +([0-9]+: |at )' "$1" | tail -n 60
    scripts/failures.sh "$1"
}

run --jobs 2 build variants
run doc
mkdir -p target
declare -A groups
# Without job control, jobs in the background ignore SIGINT, and so do the programs that tests send it to.
set -m
start languages 4 </dev/null & groups[languages]=$!
start builds 19 </dev/null & groups[builds]=$!
start rust 0 </dev/null & groups[rust]=$!
trap 'kill -- "${groups[@]/#/-}"' INT TERM
set +m
failed=
for group in "${!groups[@]}"; do wait "${groups[$group]}" || failed+=" $group"; done
for group in $failed; do repeat_failure "target/test-all-$group.log"; done
[[ -z $failed ]] || { echo "test-all: FAILED:$failed" >&2 && exit 1; }
trap - INT TERM
# Alone: beside the Rust tests its proxies can stand still for seconds, and correct clients then time out.
run clients SERVER="${main:-$first}"

left_out=$(scripts/servers.sh left-out)
echo "test-all: passed after $SECONDS s. Servers left out: ${left_out:-none}"
