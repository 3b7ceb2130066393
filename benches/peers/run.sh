#!/usr/bin/env bash
# Brings the contestants, measures the tables that are named (all by default), and writes docs/benchmarks.md.
# It installs PHP and valgrind if a table needs them. All else that it brings stays below the target folder.
#   REDISLOCK_MODULE   the module
#   REDISLOCK_SERVERS  the first of them is measured; the tables with DELEX need Redis 8.4 or later
#   ROUNDS (1)         multiplies the number of turns, batches and runs, and so the time
#   SMOKE=1            only tries the whole path: a debug build, few measurements, and a page in target/peers/smoke
set -euo pipefail
cd "$(dirname "$0")/../.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
REDISLOCK_MODULE=$(realpath -e "${REDISLOCK_MODULE:-$target/release/libredislock.so}")
export PACKAGES=$target/peers REDISLOCK_MODULE
# shellcheck source=scripts/python.sh
. scripts/python.sh

# The package finds itself by its name there, and the others beside it.
bring_node() (
    scripts/setup.sh node
    mkdir -p "$PACKAGES/node"
    rm -rf "$PACKAGES/node/src"
    cp -r clients/node/{package.json,package-lock.json,.npmrc,tsconfig.json,src} "$PACKAGES/node"
    cd "$PACKAGES/node"
    npm install --ignore-scripts --prefer-offline --loglevel=error --no-audit --no-fund
    npm run --silent build
)

bring_go() {
    scripts/setup.sh go
    go build -C benches/peers/go -o "$PACKAGES/go/locks" .
}

bring_java() {
    scripts/setup.sh java
    benches/peers/java/build.sh >/dev/null
}

bring_php() { scripts/setup.sh php; }

bring_valgrind() { scripts/setup.sh valgrind; }

bring_debian() {
    local debian=$PACKAGES/debian postgres package
    [[ ! -x $debian/usr/bin/etcd ]] || return 0
    rm -rf "$debian"
    mkdir -p "$debian"
    $([[ $(id -u) == 0 ]] || echo sudo) apt-get update -qq
    postgres=$(apt-cache depends postgresql | awk '/Depends: postgresql-[0-9]/ { print $2 }')
    # These two, and what they need and this machine has not.
    apt-get install --simulate --reinstall --no-install-recommends "$postgres" etcd-server |
        awk '/^Inst/ { print $2 }' | (cd "$debian" && xargs apt-get download -qq)
    for package in "$debian"/*.deb; do
        dpkg-deb --extract "$package" "$debian"
        rm "$package"
    done
}

build_bench() {
    local flags=(--profile bench --package "$1") program
    # With the flags of the tests, cargo builds no library again.
    [[ -z ${SMOKE:-} ]] || flags=(--workspace --features "redislock-client/blocking,redislock-client/tls")
    program=$(cargo build "${flags[@]}" --bench "$2" --message-format json-render-diagnostics |
        sed -n 's|.*"executable":"\([^"]*/build/[^"]*\)".*|\1|p')
    ln -sf "$program" "$PACKAGES/$2"
}

bring_rust() { build_bench redislock-client peers; }

bring_delay() { rustc --edition 2024 -O -o "$PACKAGES/delay" benches/peers/delay.rs; }

bring_growth() { build_bench redislock growth; }

mkdir -p "$PACKAGES"
use_separate_python benchmarks --requirement benches/peers/requirements.txt "$PWD/clients/python"
needs=$(python benches/peers/run.py --needs "$@")
for need in $needs; do
    "bring_$need"
done
exec python benches/peers/run.py "$@"
