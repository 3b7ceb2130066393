#!/usr/bin/env bash
# run.sh [ARGUMENT...]: tests our package and its drop-in under real systemd, with Debian's own units for Redis and Valkey.
# The arguments go to pytest: -rP shows what each event has cost. REDISLOCK_PACKAGE names another package to test.
#
# It needs root. The hosts live in memory, have no route out, and end with this script. Only their images stay, in
# target/systemd.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/python.sh
. scripts/python.sh
use_python
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

# Each test has its own hosts, which mostly wait.
WORKERS=$(pytest_workers 8)

as_root=()
[[ $(id -u) == 0 ]] || as_root=(sudo)

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

package=${REDISLOCK_PACKAGE:-}
if [[ -z $package ]]; then
    cp "${REDISLOCK_MODULE:-$target/debug/libredislock.so}" "$work/libredislock.so"
    cp "$target/debug/redislock" "$work/"
    package=$(BUILT=$work CARGO_TARGET_DIR=$work DPKG_DEB_COMPRESSOR_TYPE=none packaging/deb.sh)
fi

mkdir -p "$target/systemd"
"${as_root[@]}" tests/systemd/image.sh redis bookworm "$target/systemd"
"${as_root[@]}" tests/systemd/image.sh valkey trixie "$target/systemd"

"${as_root[@]}" tests/systemd/isolate.sh \
    env PYTHONPATH="$PYTHONPATH" PYTHONDONTWRITEBYTECODE=1 CARGO_TARGET_DIR="$target" REDISLOCK_PACKAGE="$(realpath "$package")" \
    "$(command -v pytest)" tests/systemd --basetemp /run/tests --numprocesses "$WORKERS" --dist loadgroup "$@"
