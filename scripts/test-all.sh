#!/usr/bin/env bash
# test-all.sh MODULE: what `make test-all` adds to `make test`, with the release build of the module.
set -euo pipefail
cd "$(dirname "$0")/.."
module=$1

run() {
    echo "test-all: after $SECONDS s: make $*"
    make MODULE="$module" "$@"
}

first=$(scripts/servers.sh)
main=$(scripts/servers.sh all | tr , '\n')
every=$(scripts/servers.sh all module | tr , ' ')
too_old=$(scripts/servers.sh refusal)

run release variants
run fuzz SECONDS=24

for server in $every; do
    # `make test` has run the Rust client, the program, Python and Node.js on the first server.
    if [[ $server != "$first" ]] && grep -qxF "$server" <<<"$main"; then
        run integration python node SERVER="$server"
    else
        run module SERVER="$server"
    fi
done
run module SERVER="$every" TEST="--ignored --skip soak --skip valgrind --skip too_old"
[[ -z $too_old ]] || run module SERVER="$too_old" TEST="--ignored too_old"
# With the debug build: optimized code branches on unused bytes, and valgrind reports that.
make valgrind
run planted clients-planted containers package-test
run java go clients recipes monitoring SERVER="$(xargs <<<"${main:-$first}")"

left_out=$(scripts/servers.sh left-out)
echo "test-all: passed after $SECONDS s. Servers left out: ${left_out:-none}"
