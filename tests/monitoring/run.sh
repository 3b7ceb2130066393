#!/usr/bin/env bash
# Tests the files of monitoring/ with real servers, Debian's exporter and Debian's Prometheus. Nothing is installed: the
# two programs are unpacked below the target folder. REDISLOCK_MODULE is the module, REDISLOCK_SERVERS names some of the
# servers; arguments go to pytest.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/python.sh
. scripts/python.sh
use_python
programs=$(realpath -m "${CARGO_TARGET_DIR:-target}")/monitoring

for package in prometheus prometheus-redis-exporter; do
    [ ! -x "$programs/usr/bin/$package" ] || continue
    mkdir -p "$programs"
    (
        cd "$programs"
        rm -f "$package"_*.deb
        # A fresh machine has no lists of packages yet.
        apt-get download -qq "$package" 2>/dev/null || {
            $([ "$(id -u)" -eq 0 ] || echo sudo) apt-get update -qq
            apt-get download -qq "$package"
        }
        dpkg-deb --extract "$package"_*.deb .
        rm "$package"_*.deb
    )
done
export PATH=$programs/usr/bin:$PATH

pytest tests/monitoring "$@"
