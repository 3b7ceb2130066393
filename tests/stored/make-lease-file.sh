#!/usr/bin/env bash
# Stores the lease file that a module leaves in a crash, with an entry of each kind, and the dump that has its ended lease.
# usage: make-lease-file.sh REDIS-SERVER MODULE FOLDER        (Redis 6.2, so that every later server can load the dump)
set -euo pipefail
server=$1 module=$(readlink -f "$2") out=$3 port=${PORT:-7311}

# A hundred years, so that the file stays good.
ttl=3153600000000

dir=$(mktemp -d)
"$server" --port "$port" --bind 127.0.0.1 --dir "$dir" --save "" --loadmodule "$module" max-ttl "$ttl" >"$dir/log" &
pid=$!
trap 'kill -9 "$pid"; wait "$pid" 2>/dev/null || true; rm -r "$dir"' EXIT
sleep 1

commands() {
    cat <<END
LOCK.ACQUIRE ended alice $ttl
SAVE
LOCK.RELEASE ended alice
LOCK.ACQUIRE renewed alice 30000
END

    # A short lease gets an entry only when it is older than a second.
    sleep 2

    cat <<END
LOCK.RENEW renewed alice 30000
LOCK.ACQUIRE session alice $ttl SESSION
LOCK.ACQUIRE plain alice $ttl
LOCK.ACQUIRE gone alice $ttl
LOCK.ACQUIRE nested alice $ttl
LOCK.REENTER nested alice $ttl
LOCK.ACQUIRE weighted bob $ttl SHARED LIMIT 10 PERMITS 6
LOCK.ACQUIRE weighted carol $ttl SHARED LIMIT 10
LOCK.ACQUIRE "bytes\\x00\\xff\\n" "o\\x00\\xfe" $ttl
LOCK.ACQUIRE $(printf 'k%.0s' {1..300}) alice $ttl
SELECT 3
LOCK.ACQUIRE plain db3 $ttl
SELECT 0
LOCK.RELEASE gone alice
END

    # The session lasts only until this function returns.
    sleep 1
    mkdir -p "$out"
    cp "$dir/.redislock-$port.leases" "$out/leases"
    cp "$dir/dump.rdb" "$out/"
}

commands | redis-cli -p "$port"
