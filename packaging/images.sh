#!/usr/bin/env bash
# images.sh build: builds the two images of a release from the archives in target/dist, for amd64 and arm64.
# images.sh push REGISTRY: pushes them to a place such as registry.example.org/team. With REGISTRY_USER and
# REGISTRY_PASSWORD, it logs in first.
#
# It needs buildah, and for the other processor qemu-user-static. ARCHITECTURES=amd64 leaves one out, and BASE_IMAGE names
# another official image.
set -euo pipefail
cd "$(dirname "$0")/.."
dist=$(realpath -m "${CARGO_TARGET_DIR:-target}")/dist
version=$(scripts/version.py)
modules=redislock-modules:$version
server=redislock:$version

die() {
    echo "images: $*" >&2
    exit 1
}

build_for() { # ARCHITECTURE
    local build=(buildah build --platform "linux/$1")

    "${build[@]}" --tag "localhost/$modules-$1" --file packaging/modules.Dockerfile "$dist"
    # buildah 1.28 needs SYSTEM although the Dockerfile has a default.
    "${build[@]}" --tag "localhost/$server-$1" --build-arg "MODULES=localhost/$modules-$1" --build-arg SYSTEM=debian \
        --build-arg "SERVER=${BASE_IMAGE:-docker.io/library/redis:8}" .
}

build() {
    local architecture image
    [[ -f $dist/SHA256SUMS ]] || die "there are no archives yet: run 'make dist' first"

    for image in "$modules" "$server"; do
        buildah manifest rm "localhost/$image" &>/dev/null || true
        buildah manifest create "localhost/$image"
    done

    for architecture in ${ARCHITECTURES:-amd64 arm64}; do
        build_for "$architecture"
        for image in "$modules" "$server"; do
            buildah manifest add "localhost/$image" "containers-storage:localhost/$image-$architecture"
        done
    done
}

push() { # REGISTRY
    # The name of an image has no capital letters, unlike that of an account.
    local registry=${1,,} image

    if [[ -n ${REGISTRY_PASSWORD:-} ]]; then
        buildah login --username "$REGISTRY_USER" --password-stdin "${registry%%/*}" <<<"$REGISTRY_PASSWORD"
    fi

    for image in "$modules" "$server"; do
        buildah manifest push --all "localhost/$image" "docker://$registry/$image"
    done
}

case ${1:-}:$# in
build:1) build ;;
push:2) push "$2" ;;
*) die "usage: images.sh build | push REGISTRY" ;;
esac
