#!/usr/bin/env bash
# add-files.sh REDIS-SERVER MODULE FOLDER: lets a released module add the rarer kinds of files to its folder from make.sh.
# Use Redis 6.2, so that every later server can load them.
#
#   preamble.aof              begins with a dump of the folder's locks, and goes on with the lock `appended`
#   evicted.rdb               has the same locks while they are evicted, so it has no keys
#   quarantine.aof            has the end of a quarantine of fifty years, as a record
#   quarantine-preamble.aof   has that end in the dump at its beginning
set -euo pipefail
server=$1
module=$(readlink -f "$2")
out=$(readlink -f "$3")

# In milliseconds.
HUNDRED_YEARS=3153600000000
FIFTY_YEARS=1576800000000

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

send() {
    redis-cli -s redis.sock "$@"
}

wait_for_field() { # FIELD:VALUE
    until send INFO persistence 2>/dev/null | grep -q "^$1"; do
        kill -0 "$pid" || { cat log >&2 && exit 1; }
        sleep 0.1
    done
}

start() { # OPTION...
    "$server" --port 0 --unixsocket redis.sock --save "" --logfile log "$@" &
    pid=$!
    wait_for_field loading:0
}

stop() {
    send SHUTDOWN NOSAVE
    wait "$pid"
    rm -f appendonly.aof dump.rdb
}

rewrite_aof() {
    send BGREWRITEAOF
    wait_for_field aof_rewrite_in_progress:0
}

keep() { # FILE NAME
    cp --no-clobber "$1" "$out/$2"
}

cp "$out/appendonly.aof" .
start --appendonly yes --appendfsync always --loadmodule "$module" max-ttl "$HUNDRED_YEARS"
rewrite_aof
send LOCK.ACQUIRE appended grace "$HUNDRED_YEARS"
keep appendonly.aof preamble.aof
stop

# A lock that is evicted twice stays out of the keyspace until the next tick, which `hz 1` delays.
cp "$out/dump.rdb" .
start --hz 1 --maxmemory-policy allkeys-random --loadmodule "$module" max-ttl "$HUNDRED_YEARS"
keys=$(printf '%s\n' "CONFIG SET maxmemory 500000" "EXISTS "{1..8} "CONFIG SET maxmemory 0" SAVE DBSIZE | send | tail -n 1)
[[ $keys != 0 ]] || keep dump.rdb evicted.rdb
stop

if [[ $keys != 0 ]]; then
    echo "add-files: a tick has restored the evicted locks too early. Try again" >&2
    exit 1
fi

start --appendonly yes --appendfsync always --loadmodule "$module" max-ttl "$FIFTY_YEARS" quarantine yes \
    quarantine-time "$FIFTY_YEARS"
until [[ -s appendonly.aof ]]; do sleep 0.1; done
keep appendonly.aof quarantine.aof
rewrite_aof
keep appendonly.aof quarantine-preamble.aof
stop
