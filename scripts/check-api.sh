#!/usr/bin/env bash
# check-api.sh [PACKAGE...]: fails if a published Rust crate has lost or changed a part of the last release's API.
# For a deliberate break, first raise the version as Cargo's rules demand, as from 0.9.7 to 0.10.0. It is then only listed.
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

export PATH=$folder/bin:$PATH
compare=("${CARGO:-cargo}" semver-checks --baseline-rev "$commit" --all-features "${@/#/--package=}")

# After a step from 0.9 to 0.10, the tool would look for no break at all. With `minor`, it lists each one.
echo "check-api: comparing with $release"
if "${compare[@]}" --release-type minor; then
    exit 0
fi

echo "check-api: checking whether the version allows that"
"${compare[@]}"
echo "check-api: the version allows these breaks. Each of them needs an upgrade step in CHANGELOG.md"
