#!/usr/bin/env bash
# server.sh PLATFORM: brings Debian's Redis for this platform to target/cross/servers/PLATFORM/redis-server. For another
# processor than this machine's, it runs under qemu. The script `run` beside it runs any program of the platform.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/platforms.sh
. scripts/platforms.sh
# shellcheck source=scripts/debian.sh
. scripts/debian.sh

SUITE=bookworm
platform=$1
root=$PWD
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_TARGET_DIR
folder=$CARGO_TARGET_DIR/cross/servers/$platform
processor=$(processor "$platform")

emulator=()
[[ $processor == "$(uname -m)" ]] || emulator=("qemu-$processor")

unpack() { # PACKAGE...
    local package

    debian_apt install --download-only --no-install-recommends "$@"
    for package in apt/archives/*.deb; do dpkg-deb --extract "$package" files; done
}

write_script() { # NAME WORD...
    printf '#!/usr/bin/env bash\nexec %s"$@"\n' "$(printf '%q ' "${@:2}")" >"$1"
    chmod +x "$1"
}

# Debian's redis-check-rdb is the server itself, which looks at the name that it was started by.
with_glibc() {
    local libraries=$folder/files/lib/$processor-linux-gnu

    use_debian "$SUITE" "${platform%-*}"
    unpack redis-tools
    cp files/usr/bin/redis-check-rdb files/redis-server

    write_script redis-server "${emulator[@]}" "$libraries"/ld-linux-*.so.? \
        --library-path "$libraries:$folder/files/usr/lib/$processor-linux-gnu" "$folder/files/redis-server"
}

# Debian has no server for musl, so this builds one. Optimization would only slow the build.
with_musl() {
    use_debian "$SUITE" "${platform%-*}" deb-src
    unpack musl
    debian_apt source --download-only redis
    mkdir source
    tar --extract --file redis_*.orig.tar.* --directory source --strip-components 1

    write_script cc "$root/scripts/cross.sh" cc "$(zig_target "$platform")" -dynamic -fno-sanitize=undefined -w
    make --silent --directory source/src redis-server CC="$folder/cc" MALLOC=libc OPTIMIZATION=-O0 DEBUG= USE_SYSTEMD=no \
        >build.log 2>&1 || { cat build.log && exit 1; }
    cp source/src/redis-server files/

    # musl's library is its dynamic linker, too.
    write_script redis-server "${emulator[@]}" "$folder/files/lib/$processor-linux-musl/libc.so" "$folder/files/redis-server"
}

check_platforms "$platform"
if "$folder/redis-server" --version &>/dev/null; then
    exit
fi

if [[ -z $(debian_mirror) ]]; then
    echo "server: the servers of other platforms need Debian, with the lists of 'apt-get update'" >&2
    exit 1
fi

echo "server: getting Redis for $platform"
rm -rf "$folder"
mkdir -p "$folder"
cd "$folder"

write_script run env "${emulator[@]}"
"with_${platform#*-}"
rm -rf apt source redis_*
./redis-server --version
