#!/usr/bin/env bash
# cross.sh COMMAND TARGET [ARGUMENT...]: runs cargo's `build` or `check` for another platform, into target/cross.
# cross.sh cc TARGET [ARGUMENT...]: runs the C compiler for one.
#
# Zig is the linker and the C compiler. It has the C library of every platform, and of old glibc versions, too: a
# TARGET such as aarch64-unknown-linux-gnu.2.17 names the version. Zig also links its own unwinder, so the result
# needs no libgcc_s. This script installs Zig, and with rustup Rust's standard library for TARGET. It needs no root.
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")
folder=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")/cross
command=$1 target=$2
shift 2
rust_target=${target%%.*}
# shellcheck source=scripts/python.sh
. "$root/scripts/python.sh"

ZIG_PACKAGES=(ziglang==0.17.1 cargo-zigbuild==0.25.1)
mkdir -p "$folder"
use_python "${ZIG_PACKAGES[@]}" >&2
if [[ $command == cc ]]; then
    # Zig's names of targets have no vendor.
    exec python3 -m ziglang cc -target "${target/-unknown/}" "$@"
fi

[[ -d $(rustc --print target-libdir --target "$rust_target") ]] || rustup target add "$rust_target" >&2

# In a folder above its own, Zig names its headers by relative paths, and bindgen then misses them.
cd "$root/scripts"
exec cargo-zigbuild "${command/#build/zigbuild}" --locked --target "$target" --target-dir "$folder" "$@"
