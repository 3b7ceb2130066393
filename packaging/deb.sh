#!/usr/bin/env bash
# deb.sh: makes target/package/redislock_VERSION_ARCHITECTURE.deb of the release build, and prints its name.
# deb.sh ARCHITECTURE: the same for the portable build of `make dist` in the folder BUILT.
# DEBFULLNAME and DEBEMAIL name its maintainer.
#
# It calls Debian's own dpkg-deb: the package needs no scripts, no services and no users, so a tool that knows these
# would be one more thing to install.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/platforms.sh
. scripts/platforms.sh
work=$(realpath -m "${CARGO_TARGET_DIR:-target}")/package
stage=$work/redislock
version=$(scripts/version.py)-1
is_portable=${1:+yes}
architecture=${1:-$(dpkg --print-architecture)}
homepage=$(sed -n 's/^repository = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
# The maintainer of a package is the person who builds it. Debian's own tools find that person in the same way.
maintainer="${DEBFULLNAME:-$(id -un)} <${DEBEMAIL:-${EMAIL:-$(id -un)@$(cat /etc/mailname 2>/dev/null || uname -n)}}>"
[[ ${DEBEMAIL:-} != *'<'* ]] || maintainer=$DEBEMAIL
# Equal sources and maintainers make equal packages.
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct 2>/dev/null || date +%s)
export SOURCE_DATE_EPOCH

umask 022
rm -rf "$stage" "$work"/debian "$work"/redislock_*.deb
DESTDIR=$stage PREFIX=/usr packaging/install.sh install >/dev/null # the only output is the name of the package
toolchain=${is_portable:+$(processor "$architecture-glibc")-linux-gnu-}
"${toolchain}strip" --strip-unneeded "$stage/usr/lib/redis/modules/libredislock.so" "$stage/usr/bin/redislock"

documents=$stage/usr/share/doc/redislock
mkdir -p "$documents/examples" "$stage/DEBIAN"
{
    echo 'redislock is under one of these two licenses, as you like.'
    echo 'The libraries in it have licenses of their own: see libraries.gz in this folder.'
    printf '\nApache License 2.0: see /usr/share/common-licenses/Apache-2.0\n\n'
    cat LICENSE-MIT
} >"$documents/copyright"
if [[ -n $is_portable ]]; then
    cp "$BUILT/LICENSE-LIBRARIES" "$documents/libraries"
else
    python3 packaging/licenses.py >"$documents/libraries"
fi
cp CHANGELOG.md "$documents/changelog"
cp redis.conf.example "$documents/examples/redis.conf"
cat >"$documents/changelog.Debian" <<END
redislock ($version) unstable; urgency=medium

  * See changelog.gz.

 -- $maintainer  $(date --utc --rfc-email --date "@$SOURCE_DATE_EPOCH")
END
gzip -9n "$documents"/{libraries,changelog,changelog.Debian} "$stage/usr/share/man/man1/redislock.1"

if [[ -n $is_portable ]]; then
    libraries="libc6 (>= $OLDEST_GLIBC)"
    # The tool is linked statically on purpose.
    mkdir -p "$stage/usr/share/lintian/overrides"
    echo 'redislock: statically-linked-binary [usr/bin/redislock]' >"$stage/usr/share/lintian/overrides/redislock"
else
    mkdir "$work/debian"
    printf 'Source: redislock\n\nPackage: redislock\nArchitecture: any\n' >"$work/debian/control"

    # A GCC from outside Debian may put its libgcc_s first in the search path. That file belongs to no package.
    debian_libraries=/usr/lib/$(dpkg-architecture --query DEB_HOST_MULTIARCH)
    binaries=("$stage/usr/bin/redislock" "$stage/usr/lib/redis/modules/libredislock.so")
    libraries=$(cd "$work" && dpkg-shlibdeps -l"$debian_libraries" -O "${binaries[@]}")
fi
cat >"$stage/DEBIAN/control" <<END
Package: redislock
Version: $version
Architecture: $architecture
Maintainer: $maintainer
Installed-Size: $(du -sk --exclude DEBIAN "$stage" | cut -f 1)
Depends: ${libraries#shlibs:Depends=}
Suggests: redis-server (>= 5:6.2.2), prometheus-redis-exporter
Section: database
Priority: optional
Description: distributed locks as commands of Redis and Valkey
 A module for the server, with leases, fencing tokens, and fair queues; and
 the program redislock, which runs a command under a lock and shows who holds
 one. With alerts for Prometheus and a dashboard for Grafana.
END
[ -z "$homepage" ] || echo "Homepage: $homepage" >>"$stage/DEBIAN/control"
(cd "$stage" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$stage/DEBIAN/md5sums"

package=$work/redislock_${version}_$architecture.deb
dpkg-deb --root-owner-group --build "$stage" "$package" >/dev/null
echo "$package"
