#!/usr/bin/env bash
# run.sh CARGO_FLAG... -- [PLATFORM...]: tests the files of `make dist`. Each archive is unpacked outside the checkout, and
# loaded into a server of its platform. Without a PLATFORM, it also tests the other packages and the images.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/platforms.sh
. scripts/platforms.sh
# shellcheck source=scripts/python.sh
. scripts/python.sh
use_python
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

# The files of tests/module that run on every platform. Most others load a library of this machine into the server, to
# step its clock or to watch its disk.
MODULE_TESTS=(
    commands/{acquire,arguments,break,busy,downgrade,guard,info,log,macquire,next,reenter,release,renew,sessions,sharing,waiters}
    access/permissions cluster/{slots,topology} failover/{confirmations,replication} hosting/{full_cluster,other_slots,refusals}
    persistence/{evictions,stored} stories waiting/{connections,deadlocks,queues}
)
# These tests in those files need such a library, too.
SKIPPED=(evictions::a_stepped_clock_ends_no_lease log::the_log_merges_repeated_incidents guard::search::)

cargo_flags=()
while [[ $1 != -- ]]; do
    cargo_flags+=("$1")
    shift
done
shift
check_platforms "$@"

dist=$target/dist
version=$(scripts/version.py)
native=$(dpkg --print-architecture)-glibc
outside=$(mktemp -d)
trap 'rm -rf "$outside"' EXIT

die() {
    echo "dist-test: $*" >&2
    exit 1
}

unpack() { # PLATFORM: prints the folder
    tar --extract --file "$dist/redislock-$version-linux-$1.tar.gz" --directory "$outside" || exit
    echo "$outside/redislock-$version-linux-$1"
}

test_archive() { # PLATFORM
    local folder
    folder=$(unpack "$1")
    tests/dist/server.sh "$1"

    echo "dist-test: $1"
    FOREIGN_PLATFORM=$1 FOREIGN_MODULE=$folder/libredislock.so pytest tests/dist/test_{archive,module}.py
    REDISLOCK_SERVERS_DIR=$target/cross/servers REDISLOCK_SERVERS=$1 REDISLOCK_MODULE=$folder/libredislock.so \
        "${CARGO:-cargo}" test --quiet "${cargo_flags[@]}" --test module -- "${filters[@]}" "${SKIPPED[@]/#/--skip=}"
}

[[ -f $dist/SHA256SUMS ]] || die "there is nothing to test yet: run 'make dist' first"
(cd "$dist" && sha256sum --check --quiet SHA256SUMS)

filters=()
for name in "${MODULE_TESTS[@]}"; do
    [[ -f tests/module/$name.rs || -d tests/module/$name ]] || die "tests/module/$name.rs is gone: change MODULE_TESTS"

    # `break` is a keyword of Rust.
    name=${name/break/r#break}
    filters+=("${name/\//::}::")
done

# The primary that feeds each platform's replica has the module of this machine's archive, if there is one.
if [[ -f $dist/redislock-$version-linux-$native.tar.gz ]]; then
    REDISLOCK_MODULE=$(unpack "$native")/libredislock.so
    export REDISLOCK_MODULE
fi

for platform in "${@:-${PLATFORMS[@]}}"; do
    test_archive "$platform"
done

if [[ $# == 0 ]]; then
    pytest tests/dist/test_clients.py
    BUILT=$target/dist-work/redislock-$version-linux-$native tests/package/run.sh "$dist/redislock_$version-1_${native%-*}.deb"
    tests/containers/run.sh --release
fi
echo "dist-test: all is well"
