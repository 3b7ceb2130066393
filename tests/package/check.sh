#!/usr/bin/env bash
# check.sh PACKAGE TARGET: installs the package, uses it, upgrades it under a running server, and removes it. It changes
# the machine that it runs on: run.sh makes a copy first.
set -euo pipefail
cd "$(dirname "$0")/../.."
package=$1
export CARGO_TARGET_DIR=$2 DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8
units=(/lib/systemd/system/redis-server.service)
socket=/run/redis/test.sock

step() {
    echo "package: $*"
}

die() {
    echo "package: FAILED: $*" >&2
    tail -n 20 /var/log/redis/redis-server.log >&2 || true
    exit 1
}

apt_install() {
    apt-get install -qq --no-install-recommends --allow-downgrades "$@" >/tmp/apt.log 2>&1 || {
        cat /tmp/apt.log >&2
        die "apt-get install $*"
    }
}

# The paths that the unit file of Debian's redis-server names in a setting, as far as they exist.
paths() {
    sed -n "s/^$1=//p" "${units[@]}" | tr ' ' '\n' | sed 's/^-//' | while read -r path; do
        [ ! -e "$path" ] || realpath "$path"
    done | sort -u
}

# serve LOG OPTION...: the server with what its unit file allows: its user, no rights, which files it may write, and
# from where it may load code. There is no systemd here, so mounts do it. It has no network.
serve() {
    local log=$1 path writable executable command
    read -ra command < <(sed -n 's/^ExecStart=//p' "${units[@]}" | tail -n 1)
    writable=$(paths 'ReadWrite[A-Za-z]*')
    executable=$(paths ExecPaths)
    shift
    # shellcheck disable=SC2016 # the inner shell expands it
    WRITABLE=$writable EXECUTABLE=$executable unshare --mount --net bash -euc '
        for path in $EXECUTABLE $(command -v setpriv); do
            mount --bind "$path" "$path"
        done
        for path in $WRITABLE; do
            mount --bind "$path" "$path"
            mount -o remount,bind,noexec "$path"
        done
        mount -o remount,bind,ro,noexec /
        exec setpriv --reuid redis --regid redis --clear-groups --bounding-set=-all --no-new-privs "$@"
    ' bash "${command[@]}" --supervised no --port 0 --unixsocket "$socket" "$@" >"$log" 2>&1 &
    server=$!
    for _ in {1..1200}; do
        kill -0 "$server" 2>/dev/null || return 1
        [ "$(redis-cli -s "$socket" ping 2>/dev/null)" != PONG ] || return 0
        sleep 0.1
    done
    die "the server does not answer"
}

stop() {
    kill "$server"
    wait "$server" || true
}

# The server that runs still has the lock, and still grants others.
lives() {
    [ "$(redis-cli -s "$socket" lock.renew kept alice 600000)" = "$fence" ] || die "the lock is lost after $1"
    [ -n "$(redis-cli -s "$socket" lock.acquire "after $1" bob 1000)" ] || die "no lock can be taken after $1"
}

# Nothing that is installed here starts a service, or rebuilds the index of manuals.
printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
rm -f /var/lib/man-db/auto-update
step "installing Debian's redis-server and lintian"
apt-get update -qq
apt_install redis-server lintian man-db

step "lintian"
# Without DEBEMAIL, a package of `make dist` names the user who built it, which may be root on a machine without a domain.
builder=${BUILT:+--suppress-tags=bogus-mail-host,bogus-mail-host-in-debian-changelog,root-in-contact}
lintian --allow-root --fail-on error ${builder:+"$builder"} "$package" || die "lintian has found errors"

step "installing the package"
apt_install "$package"
man --where redislock >/dev/null || die "there is no manual page"
bash -n /usr/share/bash-completion/completions/redislock
for script in start-wait.sh stop-hook.sh ready-probe.sh; do
    [ -x "/usr/share/redislock/$script" ] || die "$script is missing"
done

step "a server from /usr/local, where its unit file forbids to load code"
module=/usr/lib/redis/modules/libredislock.so
mkdir -p /usr/local/lib/redis/modules /run/redis
chown redis:redis /run/redis
cp "$module" /usr/local/lib/redis/modules/
! serve /tmp/refused --loadmodule /usr/local/lib/redis/modules/libredislock.so ||
    die "the unit file allows /usr/local now: change the manual"
grep -q 'failed to map segment' /var/log/redis/redis-server.log || die "it failed for another reason"

step "a server from $module"
cat /usr/share/redislock/redis.conf >>/etc/redis/redis.conf
serve /tmp/served || die "the server does not start with the module"
fence=$(redis-cli -s "$socket" lock.acquire kept alice 600000)
lives installation
redislock --node "unix://$socket" --node-timeout 30s exec --key program --ttl 10m --wait 2m -- true ||
    die "the program cannot take a lock"
# This writes the line that loads the module, too. The server starts with that file below.
redis-cli -s "$socket" config rewrite >/dev/null

step "upgrading while the server runs"
rm -rf /tmp/next
dpkg-deb --raw-extract "$package" /tmp/next
sed -i 's/^Version: .*/&+next/' /tmp/next/DEBIAN/control
dpkg-deb -Znone --build /tmp/next /tmp/next.deb >/dev/null
apt_install /tmp/next.deb
grep -q "$module (deleted)" "/proc/$server/maps" || die "the upgrade did not replace the module"
lives upgrade
stop
serve /tmp/served || die "the server does not start after the upgrade"
lives restart

step "a start through the drop-in for systemd, with no Sentinel to ask"
stop
units+=(/usr/share/redislock/systemd.conf)
REDISLOCK_MEMBERS=127.0.0.1:6379 REDISLOCK_ADDRESS=127.0.0.1:6379 REDISLOCK_SENTINELS=127.0.0.1 \
    REDISLOCK_DATA=/var/lib/redis/dump.rdb serve /tmp/served || die "the drop-in starts no server: $(cat /tmp/served)"
grep -q 'fails: Could not connect' /tmp/served || die "the start wait can't run its tools: $(cat /tmp/served)"
lives "the start wait"

step "removing it while the server runs"
installed=$(dpkg --listfiles redislock)
apt-get purge -qq redislock >/dev/null 2>&1
for path in $installed; do
    [ -d "$path" ] || [ ! -e "$path" ] || die "$path is left"
done
lives removal
stop

step "make install, again while a server has the module loaded, and make uninstall"
find /usr/local | sort >/tmp/before
make --silent install
module=/usr/local/lib/redis/modules/libredislock.so
redis-server --port 0 --unixsocket "$socket" --save '' --loadmodule "$module" >/dev/null &
server=$!
until [ "$(redis-cli -s "$socket" ping 2>/dev/null)" = PONG ]; do sleep 0.1; done
fence=$(redis-cli -s "$socket" lock.acquire kept alice 600000)
make --silent install
lives "make install"
stop
make --silent uninstall
left=$(find /usr/local -not -type d | sort | comm -13 /tmp/before -)
[ -z "$left" ] || die "make uninstall leaves $left"
step "all is well"
