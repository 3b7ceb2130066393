#!/usr/bin/env bash
# Builds other modules that tests need, into target/variants: those of releases.txt, and today's source with each
# patch below tests/. The arguments are cargo's flags of the usual build, so that no library is built again for a patch.
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
variants=$CARGO_TARGET_DIR/variants
copy=$variants/source
# Without the ceiling, `git apply` takes the copy for a folder of this repository, and applies nothing.
export CARGO_TARGET_DIR GIT_CEILING_DIRECTORIES=$variants
build=("${CARGO:-cargo}" build --quiet --config profile.dev.package.redislock-core.opt-level=0)

# Unpacks a source tree from standard input. Its version and the name of its library differ from those of the usual
# build, so that both can share one target folder.
unpack() { # LABEL
    rm -rf "$copy"
    mkdir -p "$copy"
    tar --extract --touch --directory "$copy"
    sed -i -e "s/^\(version = \"[0-9.]*\)\"/\1+$1\"/" -e 's/^\[lib\]$/&\nname = "variant"/' "$copy/Cargo.toml"
}

keep() { # NAME [FILE]
    cp --remove-destination "${2:-$CARGO_TARGET_DIR/debug/libvariant.so}" "$variants/$1"
    echo "variants: $1"
}

while read -r -u 3 release commit; do
    [[ ! -f $variants/$release ]] || continue
    git cat-file -e "$commit" || { echo "variants: get the history first: git fetch --unshallow" >&2 && exit 1; }
    git archive "$commit" | unpack "$commit"
    (cd "$copy" && "${build[@]}" --config profile.dev.debug=false --package redislock)
    keep "$release"
done 3< <(grep -v '^#' scripts/releases.txt)

read -r last_release _ < <(tail -n 1 scripts/releases.txt)
ln --symbolic --force "$last_release" "$variants/last_release"

git ls-files -z --cached --others --exclude-standard | tar --create --null --ignore-failed-read --files-from - | unpack patched
cd "$copy"
# A test program looks for the servers beside its own source.
ln -s "$root/target" target
for patch in "$root"/tests/{module/patches,faults/planted}/*.patch; do
    name=$(basename "$patch" .patch)
    git apply "$patch"
    if grep -qE '^\+\+\+ b/(clients|crates/engine|crates/redlock)/' "$patch"; then
        # The Rust client and its coordinator are a part of the program that judges them.
        program=$("${build[@]}" "$@" --test faults --message-format json-render-diagnostics |
            sed -n 's/.*"executable":"\([^"]*faults-[^"]*\)".*/\1/p')
        keep "$name" "$program"
    else
        "${build[@]}" "$@" --lib
        keep "$name"
    fi
    git apply --reverse "$patch"
done
