#!/usr/bin/env bash
# setup.sh PURPOSE...: installs what is missing to `build` the module, to run a `server`, for one language or all `languages`,
# or for a target of make, such as `test` or `recipes`. Each purpose has a function `for_PURPOSE` below.
# It needs root and the network only where something is missing. At a terminal it asks before it installs anything outside
# the checkout.
# On macOS it knows the first two purposes, and must run in the bash 3.2 of that system.
set -euo pipefail
cd "$(dirname "$0")/.."

die() {
    echo "setup: $*" >&2
    exit 1
}

PATH=$PWD/target/node/bin:$PWD/target/tools/bin:$PWD/target/lychee:$PATH

ACTIONLINT=1.7.12
LYCHEE=0.23.0

has() { command -v "$1" >/dev/null; }

# Shows a command that changes the machine. Without a terminal nobody could answer, so that counts as consent.
confirm() { # COMMAND...
    local answer
    echo "setup: this command installs what is missing: $*" >&2
    [[ -t 0 ]] || return 0

    read -r -p "setup: run it? [y/N] " answer || true
    [[ $answer == [yY] || $answer == [yY][eE][sS] ]] || die "nothing was installed. Run that command yourself, and try again"
}

# Each of these prints the Debian packages that are missing for its purpose.
for_build() {
    has cc || echo gcc libc6-dev
    has make || echo make
    # bindgen needs the library and the headers of clang, and not the compiler. The check prints the package that is missing.
    scripts/check-libclang.sh 2>/dev/null || true
}

for_server() {
    # This package has the server, too, and starts no service.
    has redis-server || has valkey-server || has redis-check-rdb || echo redis-tools
}

for_test() {
    has redis-cli && has redis-benchmark || echo redis-tools
    has ps || echo procps
    has openssl || echo openssl
    has setpriv || echo util-linux
}

for_lint() {
    has shellcheck || echo shellcheck
    has python3 || echo python3
}

for_links() {
    has git || echo git
}

for_python() {
    python3 -c 'import ensurepip' 2>/dev/null || echo python3-venv
}

for_node() {
    # Debian's npm brings hundreds of packages.
    has npm || has micromamba || echo npm
}

# Debian 12's Java, Maven and Go are too old, so `check_java` and `check_go` only say what to get.
for_java() { :; }
for_go() { :; }

for_php() {
    local package
    for package in php-cli php-redis php-predis php-laravel-framework php-symfony-lock phpunit php-xml php-zip php-fpm \
        php-symfony-framework-bundle php-symfony-yaml libfcgi-bin composer php-codesniffer openssl; do
        [[ $(dpkg-query --show --showformat '${db:Status-Status}' "$package" 2>/dev/null) == installed ]] || echo "$package"
    done
}

# The setup gets actionlint without Debian.
for_workflows() { :; }

# libFuzzer is written in C++.
for_fuzz() {
    has c++ || echo g++
}

for_valgrind() {
    has valgrind || echo valgrind
}

for_operations() {
    [[ -x /usr/sbin/haproxy ]] || echo haproxy
}

for_recipes() {
    for_operations
    ruby -e 'require "redis"' 2>/dev/null || echo ruby ruby-redis
    [[ -x /usr/sbin/mariadbd ]] || echo mariadb-server-core
}

for_monitoring() { :; }

for_containers() {
    has buildah || echo buildah
    has busybox || echo busybox
    has ip || echo iproute2
    has iptables || echo iptables
}

for_package() {
    ! has dpkg || has dpkg-shlibdeps || echo dpkg-dev
}

for_dist() {
    has x86_64-linux-gnu-strip || echo binutils-x86-64-linux-gnu
    has aarch64-linux-gnu-strip || echo binutils-aarch64-linux-gnu
}

for_platforms() {
    has qemu-aarch64 && has qemu-x86_64 || echo qemu-user
}

for_dist_test() {
    has mmdebstrap || echo mmdebstrap
}

for_images() {
    has buildah || echo buildah
    has qemu-aarch64-static || echo qemu-user-static
}

for_systemd() {
    has mmdebstrap || echo mmdebstrap
    has ip || echo iproute2
}

# Prints a purpose, and the others that it needs.
with_its_needs() { # PURPOSE
    case $1 in
    languages) echo python node java go php ;;
    recipes) echo recipes test python node java go php ;;
    operations | monitoring | containers) echo "$1" test python ;;
    php | platforms) echo "$1" python ;;
    systemd) echo systemd package python ;;
    dist) echo dist package python node java ;;
    dist_test) echo dist_test platforms containers ;;
    *) echo "$1" ;;
    esac
}

check_python() {
    python3 -c 'import sys; sys.exit(sys.version_info < (3, 15))' || die "python3 is older than 3.15: put a newer one on the PATH"
}

check_java() {
    has javac || die "the JDK is missing: clients/java/pom.xml names the version"
    has mvn || die "Maven is missing: clients/java/pom.xml names the version"
}

check_go() {
    has go || die "Go is missing: clients/go/redislock/go.mod names the version"
}

check_rust() {
    local wanted found
    wanted=$(sed -n 's/^rust-version *= *"\([0-9.]*\)".*/\1/p' Cargo.toml)
    has cargo || die "cargo is missing: get Rust $wanted or later with rustup (see 'Install' on the site of the Rust language)"
    found=$(rustc --version | cut -d ' ' -f 2)
    printf '%s\n' "$wanted" "${found%%-*}" | sort -VC || die "rustc $found is older than $wanted: run 'rustup update stable'"
}

install() { # PACKAGE...
    has apt-get || die "install these first (names as on Debian): $*"
    local as_root=()
    if [[ $(id -u) != 0 ]]; then
        has sudo || die "these packages are missing, and there is neither root nor sudo: $*"
        as_root=(sudo)
    fi

    confirm "${as_root[@]}" apt-get install --no-install-recommends "$@"
    "${as_root[@]}" apt-get update -qq
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@"
}

get_linters() {
    cargo fmt --version &>/dev/null && cargo clippy --version &>/dev/null && return
    confirm rustup component add rustfmt clippy
    rustup component add rustfmt clippy || die "rustfmt and clippy are missing: conda-forge's package 'rust' has them"
}

# Debian 12 has an older Node.js than the package for it needs.
get_node() {
    has npm && node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)' && return
    echo "setup: getting Node.js 26"
    if has micromamba; then
        micromamba create --quiet --yes --prefix "$PWD/target/node" --override-channels --channel conda-forge nodejs=26
    else
        npm install --loglevel=error --global --prefix target/node node@26
    fi
}

get_actionlint() {
    has actionlint && return
    echo "setup: getting actionlint"
    if has micromamba; then
        micromamba create --quiet --yes --prefix "$PWD/target/tools" --override-channels --channel conda-forge \
            "actionlint=$ACTIONLINT"
    else
        GOBIN=$PWD/target/tools/bin go install "github.com/rhysd/actionlint/cmd/actionlint@v$ACTIONLINT"
    fi
}

# Debian 12 has no lychee. It gets a prefix of its own, because `micromamba create` replaces what a prefix has.
get_lychee() {
    has lychee && return
    has micromamba || die "lychee is missing: put it on the PATH, or install micromamba, with which the setup gets it"

    echo "setup: getting lychee"
    micromamba create --quiet --yes --prefix "$PWD/target/lychee" --override-channels --channel conda-forge "lychee=$LYCHEE"

    # Its bin stays off the PATH, because it also has an openssl.
    ln -sf bin/lychee target/lychee/lychee
}

# Apple's command line tools have the compiler, make and libclang.
set_up_macos() { # PURPOSE
    case $1 in
    build) xcode-select --print-path &>/dev/null || die "the compiler is missing: run 'xcode-select --install'" ;;
    server)
        [[ -n $(for_server) ]] || return 0
        has brew || die "there is no server: install Homebrew, or add SERVER=/path/to/redis-server"
        confirm brew install redis
        brew install redis
        ;;
    *) die "on macOS only 'make build' and 'make run' work: the tests, the tool and the packages need Linux" ;;
    esac
}

check_rust
if [[ $(uname) == Darwin ]]; then
    for purpose; do set_up_macos "$purpose"; done
    exit
fi

read -ra purposes < <(for purpose; do with_its_needs "$purpose"; done | xargs -n 1 | sort -u | xargs)
read -ra missing < <(for purpose in "${purposes[@]}"; do "for_$purpose"; done | xargs)
[[ ${#missing[@]} == 0 ]] || install "${missing[@]}"

for purpose in "${purposes[@]}"; do
    case $purpose in
    lint) get_linters ;;
    links) get_lychee ;;
    workflows) get_actionlint ;;
    node) get_node ;;
    python) check_python ;;
    java) check_java ;;
    go) check_go ;;
    esac
done
