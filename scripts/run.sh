#!/usr/bin/env bash
# run.sh PORT MODULE [SERVER]: starts a server with the module in the foreground. Its data goes to target/run/PORT.
set -euo pipefail
cd "$(dirname "$0")/.."
port=$1 module=$2 server=${3:-}

die() {
    echo "run: $*" >&2
    exit 1
}

[[ $port =~ ^[0-9]+$ ]] || die "PORT is '$port', which is no number"
case $server in
# Debian's redis-check-rdb is the server itself, from a package that starts no service.
'') server=$(command -v redis-server || command -v valkey-server || command -v redis-check-rdb) ;;
*/*) ;;
*) server=$(command -v "$server") || server=${REDISLOCK_SERVERS_DIR:-target/servers}/$(scripts/servers.sh "$3")/redis-server ;;
esac
[[ -f $server && -x $server ]] || die "$server is not a program"

data=$PWD/target/run/$port
mkdir -p "$data"
# The example names the module by where it is installed.
sed "s|^loadmodule [^ ]*|loadmodule \"$module\"|" redis.conf.example >"$data/redis.conf"

echo "run: 'redis-cli -p $port' connects to this server, and Ctrl-C ends it"
exec -a "${server/%-check-rdb/-server}" "$server" "$data/redis.conf" --port "$port" --dir "$data" --daemonize no
