#!/usr/bin/env bash
# Checks that the workspace and its tests compile with the oldest supported Rust, which is `rust-version` in Cargo.toml.
# micromamba gets that Rust into target/rust-VERSION. Without micromamba, it only warns. With CI=true that is a failure.
set -euo pipefail
cd "$(dirname "$0")/.."

version=$(sed -n 's/^rust-version *= *"\([0-9.]*\)".*/\1/p' Cargo.toml)
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
toolchain=$target/rust-$version

if [[ ! -x $toolchain/bin/cargo ]]; then
    if ! command -v micromamba >/dev/null; then
        echo "Left out: the check with Rust $version. It comes from conda-forge, which needs micromamba." >&2
        [[ ${CI:-} != true ]] || exit 1
        exit 0
    fi

    echo "oldest-rust: getting Rust $version"
    micromamba create --quiet --yes --prefix "$toolchain" --override-channels --channel conda-forge "rust=$version"
fi

# cargo takes rustc from the PATH.
PATH=$toolchain/bin:$PATH
rustc --version

# In the usual target folder, this build would hold cargo's lock while other suites wait for it.
cargo check --locked --workspace --all-targets --all-features --keep-going --target-dir "$target/oldest-rust"
