# shellcheck shell=bash
# The platforms of a release, and their names for other programs. Other scripts read this file with `.`.

PLATFORMS=(amd64-glibc amd64-musl arm64-glibc arm64-musl)
# That of RHEL 7, and the oldest that Rust supports.
OLDEST_GLIBC=2.17

check_platforms() { # PLATFORM...
    local platform

    for platform; do
        if [[ " ${PLATFORMS[*]} " != *" $platform "* ]]; then
            echo "$platform is not one of the platforms: ${PLATFORMS[*]}" >&2
            exit 2
        fi
    done
}

processor() { # PLATFORM
    case $1 in
    amd64-*) echo x86_64 ;;
    arm64-*) echo aarch64 ;;
    esac
}

rust_target() { # PLATFORM
    case $1 in
    *-glibc) echo "$(processor "$1")-unknown-linux-gnu" ;;
    *-musl) echo "$(processor "$1")-unknown-linux-musl" ;;
    esac
}

# The target for cross.sh, which also names the version of glibc.
zig_target() { # PLATFORM
    case $1 in
    *-glibc) echo "$(rust_target "$1").$OLDEST_GLIBC" ;;
    *-musl) rust_target "$1" ;;
    esac
}
