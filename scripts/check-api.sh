#!/usr/bin/env bash
# check-api.sh [PACKAGE...]: fails if a published Rust crate has lost or changed a part of the last release's API.
# It builds cargo-semver-checks below the target folder, which takes some minutes the first time.
set -euo pipefail
cd "$(dirname "$0")/.."

# Each version reads the output of only some versions of rustdoc. Raise it if a new Rust is refused.
VERSION=0.51.0

folder=$(realpath -m "${CARGO_TARGET_DIR:-target}")/semver-checks-$VERSION
read -r release commit < <(tail -n 1 scripts/releases.txt)
(($#)) || set -- redislock-client redislock-engine redislock-redlock

if ! git cat-file -e "$commit"; then
    echo "check-api: get the history first: git fetch --unshallow" >&2
    exit 1
fi

[[ -x $folder/bin/cargo-semver-checks ]] ||
    "${CARGO:-cargo}" install --quiet --locked --root "$folder" "cargo-semver-checks@$VERSION"

# By Cargo's rules, a step from 0.7 to 0.8 may break anything, and nothing would be checked. `minor` allows only additions.
echo "check-api: comparing with $release"
PATH=$folder/bin:$PATH "${CARGO:-cargo}" semver-checks --baseline-rev "$commit" --release-type minor --all-features \
    "${@/#/--package=}"
