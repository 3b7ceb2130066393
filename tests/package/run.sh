#!/usr/bin/env bash
# Builds the Debian package of the release build, and tries it out as root on a copy of this machine. The copy is a
# layer in memory above the real files. It is gone at the end, with all that was installed and started in it.
# run.sh PACKAGE tries a package of `make dist`. BUILT is then the folder that it was made of, below the target folder.
set -euo pipefail
cd "$(dirname "$0")/../.."
as_root=()
[ "$(id -u)" -eq 0 ] || as_root=(sudo --preserve-env=BUILT)

expect() { # expect WHAT TEST...
    test "${@:2}" || {
        echo "package: FAILED: $1: ${*:2}" >&2
        exit 1
    }
}

package=${1:-}
if [ -z "$package" ]; then
    package=$(DEBFULLNAME='Package Test' DEBEMAIL=test@example.org packaging/deb.sh)
    trap 'rm -f "$package"' EXIT # nobody must publish a package with this maintainer
    echo "package: $(du -h "$package" | cut -f 1) in $package"

    expect "the maintainer" "$(dpkg-deb --field "$package" Maintainer)" = 'Package Test <test@example.org>'
    expect "the homepage" "$(dpkg-deb --field "$package" Homepage)" = "$(grep -m 1 '^repository =' Cargo.toml | cut -d '"' -f 2)"
    expect "the size of what cargo installs" "$(stat -c %s "${CARGO_TARGET_DIR:-target}/release/redislock")" -lt 10000000
fi

if ! "${as_root[@]}" unshare --mount mount -t tmpfs none /mnt 2>/dev/null; then
    echo "package: NOT TESTED: this machine does not allow mounts, as is usual in containers" >&2
    [ "${CI:-}" != true ] || exit 1
    exit 0
fi

# shellcheck disable=SC2016 # the inner shell expands it
"${as_root[@]}" unshare --mount --pid --fork --kill-child bash -euc '
    mount -t tmpfs none /mnt
    mkdir /mnt/upper /mnt/work /mnt/copy
    mount -t overlay none -o lowerdir=/,upperdir=/mnt/upper,workdir=/mnt/work /mnt/copy
    mount -t proc none /mnt/copy/proc
    mount --rbind /dev /mnt/copy/dev
    for folder in "$PWD" "$2"; do # they may lie on another disk
        mkdir -p "/mnt/copy$folder"
        mount --bind "$folder" "/mnt/copy$folder"
    done
    exec chroot /mnt/copy "$PWD/tests/package/check.sh" "$@"
' bash "$package" "$(realpath -m "${CARGO_TARGET_DIR:-target}")"
