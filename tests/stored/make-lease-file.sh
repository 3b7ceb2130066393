#!/usr/bin/env bash
# Stores the lease file that a module leaves in a crash, with a lease of each kind.
# usage: make-lease-file.sh REDIS-SERVER MODULE FOLDER
set -euo pipefail
server=$1 module=$(readlink -f "$2") out=$3 port=${PORT:-7311}

# A hundred years, so that the file stays good.
ttl=3153600000000

dir=$(mktemp -d)
"$server" --port "$port" --bind 127.0.0.1 --dir "$dir" --save "" --loadmodule "$module" max-ttl "$ttl" >"$dir/log" &
pid=$!
trap 'kill -9 "$pid"; wait "$pid" 2>/dev/null || true; rm -r "$dir"' EXIT
sleep 1

redis-cli -p "$port" <<END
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

sleep 1
mkdir -p "$out"
cp "$dir/.redislock-$port.leases.rdb" "$out/leases.rdb"
