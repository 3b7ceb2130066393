#!/usr/bin/env bash
# Unpacks Debian's nginx, with OpenResty's Lua module and Redis client, in target/nginx. Installing them would start a web server.
set -euo pipefail
cd "$(dirname "$0")/../.."
folder=${CARGO_TARGET_DIR:-target}/nginx
[[ ! -f $folder/complete ]] || exit 0

download() {
    local libraries
    # Their names differ between Debian's releases.
    mapfile -t libraries < <(apt-cache depends nginx libnginx-mod-http-lua | awk '/Depends: libpcre/ { print $2 }' | sort -u)

    apt-get download -qq nginx libnginx-mod-http-{lua,ndk} lua-resty-{core,lrucache} lua-nginx-redis libluajit2-5.1-2 \
        "${libraries[@]}"
}

rm -rf "$folder"
mkdir -p "$folder"
cd "$folder"

# A fresh machine has no lists of packages yet.
download 2>/dev/null || {
    $([[ $(id -u) == 0 ]] || echo sudo) apt-get update -qq
    download
}

for package in *.deb; do
    dpkg-deb --extract "$package" .
    rm "$package"
done

touch complete
