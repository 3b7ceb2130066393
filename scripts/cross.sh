#!/usr/bin/env bash
# cross.sh COMMAND TARGET [ARGUMENT...]: runs cargo's `build` or `check` for another platform, into target/cross.
# cross.sh cc TARGET [ARGUMENT...]: runs the C compiler for one.
#
# Zig is the linker and the C compiler. It has the C library of every platform, and of old glibc versions, too: a
# TARGET such as aarch64-unknown-linux-gnu.2.17 names the version. Zig also links its own unwinder, so the result
# needs no libgcc_s. This script installs Zig and Rust's standard library for TARGET, without root.
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")
folder=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")/cross
command=$1 target=$2
shift 2
rust_target=${target%%.*}
# shellcheck source=scripts/python.sh
. "$root/scripts/python.sh"

ZIG_PACKAGES=(ziglang==0.15.2 cargo-zigbuild==0.24.1)
# The newest Rust for which conda-forge has all the standard libraries below.
CONDA_RUST=1.94.0
CONDA_PACKAGES=(rust rust-src rust-std-{aarch64-unknown-linux-gnu,aarch64-apple-darwin,x86_64-apple-darwin})

die() {
    echo "cross: $*" >&2
    exit 1
}

has_standard_library() {
    [[ -d $(rustc --print target-libdir --target "$rust_target") ]]
}

# For a machine that has no rustup, or can't reach its server.
use_rust_from_conda() {
    if [[ ! -x $folder/rust/bin/cargo ]]; then
        command -v micromamba >/dev/null || die "neither rustup nor micromamba can get Rust for $rust_target"
        micromamba create --quiet --yes --prefix "$folder/rust" --override-channels --channel conda-forge \
            "${CONDA_PACKAGES[@]/%/=$CONDA_RUST}"
    fi
    PATH=$folder/rust/bin:$PATH
    unset CARGO
}

mkdir -p "$folder"
use_python "${ZIG_PACKAGES[@]}" >&2
if [[ $command == cc ]]; then
    # Zig's names of targets have no vendor.
    exec python3 -m ziglang cc -target "${target/-unknown/}" "$@"
fi

# Once conda-forge's Rust is there, all targets use it: a change of the compiler would rebuild every build script.
if [[ -x $folder/rust/bin/cargo ]] || ! { has_standard_library || timeout 120 rustup target add "$rust_target" >&2; }; then
    use_rust_from_conda >&2
fi

# conda-forge has no standard library for musl, so cargo builds it from source. Panics must unwind in it.
if ! has_standard_library; then
    export RUSTC_BOOTSTRAP=1
    set -- "-Zbuild-std=std,panic_unwind" "$@"
fi

# In a folder above its own, Zig names its headers by relative paths, and bindgen then misses them.
cd "$root/scripts"
exec cargo-zigbuild "${command/#build/zigbuild}" --locked --target "$target" --target-dir "$folder" "$@"
