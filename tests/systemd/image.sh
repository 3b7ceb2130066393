#!/usr/bin/env bash
# image.sh FAMILY SUITE FOLDER: installs a small Debian in FOLDER/FAMILY, with systemd and the packages of redis or valkey.
# The image is kept until this script changes. It needs root.
set -euo pipefail
# shellcheck source=scripts/debian.sh
. "$(dirname "$0")/../../scripts/debian.sh"
family=$1
suite=$2
image=$3/$family
stamp="$suite $(cksum <"$0")"

[[ $(cat "$image.done" 2>/dev/null) != "$stamp" ]] || exit 0

mirror=$(debian_mirror)
if [[ -z $mirror ]]; then
    echo "systemd: the hosts' images need Debian, with the lists of 'apt-get update'" >&2
    exit 1
fi

echo "systemd: installing Debian $suite with $family in $image"
rm -rf --one-file-system "$image" "$image.done"

# The image brings its own systemd-nspawn, so this machine needs no systemd. The namespaces end all mounts and processes
# of an installation that is interrupted.
unshare --mount --pid --fork --kill-child --mount-proc \
    mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io \
    --include="systemd-sysv,systemd-container,dbus,ifupdown,$family-server,$family-sentinel" "$suite" "$image" "$mirror"

# The hosts reach neither a mirror nor a name server.
: >"$image/etc/apt/sources.list"
: >"$image/etc/resolv.conf"

echo "$stamp" >"$image.done"
