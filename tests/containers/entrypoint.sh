#!/bin/sh
# The entry point of the stand-in for an official image. It does what matters of the real ones.
set -e

case $1 in -* | *.conf) set -- "$FAMILY-server" "$@" ;; esac

# redis:8 knows its server by this path, and drops root only for it.
if [ "$(readlink -f "$(command -v "$1")")" = "/usr/local/bin/$FAMILY-server" ]; then
    if [ "$(id -u)" = 0 ]; then
        # It corrects the owners in the data folder only if it knows all files there.
        if [ -z "$(find . -mindepth 1 -maxdepth 1 ! -name '*.rdb' ! -name appendonlydir)" ]; then
            find . ! -user "$FAMILY" -exec chown "$FAMILY" {} +
        fi

        exec /usr/bin/setpriv --reuid "$FAMILY" --regid "$FAMILY" --clear-groups "$0" "$@"
    fi

    # It also adds its own modules at each start, except to a Sentinel.
    case "$*" in
    *sentinel* | *-check-*) ;;
    *) set -- "$@" --loadmodule /usr/local/lib/redis/modules/bundled.so ;;
    esac
fi

exec "$@"
