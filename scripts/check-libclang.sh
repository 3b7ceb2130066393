#!/usr/bin/env bash
# Fails with one line if bindgen won't find libclang. Otherwise a build would run for a minute, and end with bindgen's panic.
#
# It must not refuse a machine that can build the module. So it looks in every folder that bindgen searches on Linux, and
# succeeds if it can't know those folders.
set -euo pipefail
shopt -s nullglob
cd "$(dirname "$0")/.."

die() {
    echo "libclang is missing: $*" >&2
    exit 1
}

has_libclang() { # FOLDER...
    local folder file

    for folder; do
        for file in "$folder"/libclang{,-*}.so*; do
            # libclang-cpp is another library.
            [[ ! -f $file || ${file##*/} == *-cpp.* ]] || return 0
        done
    done
    return 1
}

# The table [env] of Cargo's configuration can set the variables that bindgen reads.
is_configured_in_cargo() {
    local folder=$PWD
    local files=("${CARGO_HOME:-${HOME:-}/.cargo}"/config{,.toml} /.cargo/config{,.toml})

    while [[ -n $folder ]]; do
        files+=("$folder"/.cargo/config{,.toml})
        folder=${folder%/*}
    done
    grep -qsE 'LIBCLANG_PATH|LLVM_CONFIG_PATH|LIBRARY_PATH' "${files[@]}"
}

if [[ $(uname) != Linux ]] || is_configured_in_cargo; then
    exit 0
fi

# With this variable, bindgen looks nowhere else.
if [[ -n ${LIBCLANG_PATH:-} ]]; then
    [[ -f $LIBCLANG_PATH ]] || has_libclang "$LIBCLANG_PATH" || die "it is not in LIBCLANG_PATH, which is $LIBCLANG_PATH"
    exit 0
fi

IFS=: read -ra folders <<<"${LD_LIBRARY_PATH:-}:${LIBRARY_PATH:-}"
folders+=(/usr/local/llvm*/lib*/ /usr{,/local}/lib*/{,*/,*/*/})

if prefix=$("${LLVM_CONFIG_PATH:-llvm-config}" --prefix 2>/dev/null); then
    folders+=("$prefix"/{bin,lib,lib64})
fi

has_libclang "${folders[@]}" || die "install it (on Debian and Ubuntu: libclang-dev), or set LIBCLANG_PATH to its folder"
