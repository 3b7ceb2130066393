#!/usr/bin/env bash
# dist.sh [PLATFORM...]: writes the files of a release to target/dist, with their SHA256SUMS. A PLATFORM such as
# arm64-musl limits that to its archive. It runs on Linux, and builds for both processors on either of them.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/platforms.sh
. scripts/platforms.sh
# shellcheck source=scripts/python.sh
. scripts/python.sh

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
dist=$target/dist
work=$target/dist-work
version=$(scripts/version.py)

# The files in an archive have the time of the last commit.
timestamp=$(git log -1 --format=%ct 2>/dev/null || date +%s)
umask 022

# The module has the profile of `make build`. It keeps its symbols, which a crash report needs.
build_module() { # PLATFORM FOLDER
    local rust_target
    rust_target=$(rust_target "$1")

    # For musl, Rust links statically by default, and then makes no shared library.
    RUSTFLAGS="-C target-feature=-crt-static" scripts/cross.sh build "$(zig_target "$1")" --release --package redislock
    "$(processor "$1")-linux-gnu-strip" --strip-debug -o "$2/libredislock.so" \
        "$target/cross/$rust_target/release/libredislock.so"
}

# The tool is linked statically with musl, so one build runs on every Linux of its processor. It waits for the network
# nearly all its time, so whole-program optimization would only slow the build.
build_tool() { # PLATFORM FOLDER
    local rust_target
    rust_target=$(rust_target "${1%-*}-musl")

    scripts/cross.sh build "$rust_target" --release --package redislock-cli \
        --config 'profile.release.lto="off"' --config profile.release.opt-level=1 --config profile.release.codegen-units=16
    cp "$target/cross/$rust_target/release/redislock" "$2/"
}

# Zig links musl and its unwinder into the binaries, so their licenses join those of the crates. cross.sh has installed Zig.
write_licenses() {
    local zig
    zig=$(python3 -c 'import ziglang; print(*ziglang.__path__)')

    python3 packaging/licenses.py "$zig"/lib/{libc/musl/COPYRIGHT,libunwind/LICENSE.TXT}
}

make_archive() { # PLATFORM
    local name=redislock-$version-linux-$1
    local folder=$work/$name
    mkdir "$folder"

    build_module "$1" "$folder"
    build_tool "$1" "$folder"
    cp redis.conf.example src/ffi/redislock.h CHANGELOG.md LICENSE-{MIT,APACHE} "$folder/"
    cp packaging/{stop-hook.sh,ready-probe.sh,start-wait.sh,systemd.conf,systemd-cluster.conf} "$folder/"
    cp monitoring/{redislock.lua,alerts.yml,dashboard.json} "$folder/"
    write_licenses >"$folder/LICENSE-LIBRARIES"

    tar --create --directory "$work" --sort name --owner 0 --group 0 --numeric-owner --mode u=rwX,go=rX \
        --mtime "@$timestamp" "$name" | gzip -9n >"$dist/$name.tar.gz"
}

make_debian_packages() {
    local architecture package

    for architecture in amd64 arm64; do
        package=$(BUILT=$work/redislock-$version-linux-$architecture-glibc \
            RUNNABLE_TOOL=$work/redislock-$version-linux-$(dpkg --print-architecture)-glibc/redislock \
            packaging/deb.sh "$architecture")
        mv "$package" "$dist/"
    done
}

make_wheel() {
    pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$dist" ./clients/python
}

# npm builds in the package's folder, so it gets a copy.
make_npm_package() {
    mkdir "$work/node"
    cp -r clients/node/{package.json,package-lock.json,.npmrc,tsconfig.json,README.md,LICENSE-*,src} "$work/node"
    (cd "$work/node" && npm pack --loglevel=error --pack-destination "$dist")
}

# The names are those of a Maven repository. Maven needs the parent's POM to read the others.
make_jars() {
    local module

    mvn --batch-mode --quiet --file clients/java -Prelease package
    cp clients/java/pom.xml "$dist/redislock-parent-$version.pom"
    for module in client spring; do
        cp "target/clients-java/redislock-$module/redislock-$module-$version"{,-sources,-javadoc}.jar "$dist/"
        cp "clients/java/$module/pom.xml" "$dist/redislock-$module-$version.pom"
    done
}

check_platforms "$@"
use_python
rm -rf "$dist" "$work"
mkdir -p "$dist" "$work"

for platform in "${@:-${PLATFORMS[@]}}"; do
    make_archive "$platform"
done

if [[ $# == 0 ]]; then
    make_debian_packages
    make_wheel
    make_npm_package
    make_jars
    clients/php/archive.sh "$dist"
fi

cd "$dist"
sha256sum -- * | tee "$work/SHA256SUMS"
mv "$work/SHA256SUMS" .
