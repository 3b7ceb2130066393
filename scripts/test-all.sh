#!/usr/bin/env bash
# test-all.sh MODULE [PART...]: what `make test-all` runs, with this release build of the module. The parts are rust,
# languages and builds; all by default. A step that fails does not stop the others, so one run shows every failure.
set -euo pipefail
cd "$(dirname "$0")/.."
module=$1
shift
read -ra parts <<<"${*:-rust languages builds}"

# Tests on servers wait more than they compute, so the parts run side by side. Those with the shortest leases get the
# processor first.
declare -A NICENESS=([rust]=0 [languages]=4 [builds]=19)
FAILED=target/test-all-failed

for part in "${parts[@]}"; do
    if [[ -z ${NICENESS[$part]:-} ]]; then
        echo "test-all: $part is not one of: ${!NICENESS[*]}" >&2
        exit 2
    fi
done

mkdir -p target
: >"$FAILED"

first=$(scripts/servers.sh)
main=$(scripts/servers.sh all | tr , ' ')
every=$(scripts/servers.sh all module | tr , ' ')
production=$(scripts/servers.sh production | tr , ' ')
too_old=$(scripts/servers.sh refusal)

# The module's tests and the clients' shared suite run on all their servers. The packages' own tests take half an hour more
# there, so by default most run on the first server.
further=
[[ ${THOROUGH:-} != yes ]] || further=$(xargs <<<"${main/$first/}")

# A server from the PATH has no name in servers.txt.
[[ $first != given ]] || first=default

is_chosen() { [[ " ${parts[*]} " == *" $1 "* ]]; }

step() { # COMMAND...
    echo "test-all: after $SECONDS s: $*"
    "$@" || echo "test-all: FAILED: $*" | tee -a "$FAILED"
}

run() { step make --keep-going --old-file debug MODULE="$module" "$@"; }

rust() {
    for server in $every; do
        run module SERVER="$server"
        [[ " $further " != *" $server "* ]] || run rust-clients SERVER="$server" TEST="--skip matrix::"
    done
    # With the debug build, which asserts that the server calls it on the main thread.
    for server in $production; do step make module SERVER="$server"; done
    run module SERVER="$every" TEST="--ignored --skip soak --skip valgrind --skip too_old"
    [[ -z $too_old ]] || run module SERVER="$too_old" TEST="--ignored too_old"
    run planted
    # The worlds that send LOCK.GUARD and have an append-only file, a replica or slots. Their seeds choose the server.
    [[ -z $production ]] || run worlds SERVER="$production" TEST="one_server_that_syncs failover promotion cluster"
    # With the debug build: optimized code branches on unused bytes, and valgrind reports that.
    step make valgrind
}

languages() {
    run python node
    for suite in java go; do run "$suite" SERVER="$first $further"; done
    for suite in php recipes monitoring; do run "$suite" SERVER="${main:-$first}"; done
    run clients-planted
    run containers SERVER="${production//+production/}"
    run python-versions
    # The oldest libraries of the Node.js package need only one server, so they take the second.
    local second
    read -r _ second _ <<<"$main"
    REDISLOCK_SCENES=no REDISLOCK_LIBRARIES=all run node SERVER="${second:-$first}"
    for server in $further; do REDISLOCK_SCENES=no run python node SERVER="$server"; done
    REDISLOCK_MODULE=$module step clients/node/test-install.sh
    run operations SERVER="${main:-$first}"
    run lint-languages
}

builds() {
    run lint-workflows script-tests package-test rust-install platforms
    run fuzz SECONDS=24
}

start() { # PART
    (renice --priority "${NICENESS[$1]}" --pid "$BASHPID" >/dev/null || true; "$1") 2>&1 |
        sed --unbuffered "s/^/$1: /" | tee "target/test-all-$1.log"
}

finish() { # PART
    ! is_chosen "$1" || wait "${running[$1]}" || echo "test-all: FAILED: $1 has ended early" >>"$FAILED"
}

# `make test` often leaves a processor idle. The optimized builds use that time, at the lowest priority. They are stopped
# when it ends, and the steps that need them finish them.
if is_chosen rust; then
    set -m
    nice -n 19 make release </dev/null &>/dev/null &
    head_start=$!
    set +m
    trap 'kill -- "-$head_start" 2>/dev/null || true' EXIT

    step make test SLOW=
    step make --keep-going lint doc

    kill -- "-$head_start" 2>/dev/null || true
    trap - EXIT
fi

make debug
run --jobs 2 build variants

declare -A running=()
# Without job control, jobs in the background ignore SIGINT, and so do the programs that tests send it to.
set -m
for part in "${parts[@]}"; do
    start "$part" </dev/null &
    running[$part]=$!
done
trap 'kill -- "${running[@]/#/-}" 2>/dev/null || true; exit 1' INT TERM
set +m

finish rust
finish languages

# Beside other tests, its proxies can stand still for seconds, and correct clients then time out. The builds have the lowest
# priority, so they go on.
! is_chosen languages || run clients SERVER="${main:-$first}"

finish builds
trap - INT TERM

if [[ -s $FAILED ]]; then
    cat "$FAILED" >&2
    exit 1
fi

left_out=$(scripts/servers.sh left-out)
echo "test-all: passed after $SECONDS s. Servers left out: ${left_out:-none}"
