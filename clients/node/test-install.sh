#!/usr/bin/env bash
# Follows the README in a folder outside the checkout: installs the last commit from a git URL, and takes the first lock.
# REDISLOCK_MODULE is the module that the server loads.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
server=${REDISLOCK_SERVERS_DIR:-$root/target/servers}/default/redis-server
module=${REDISLOCK_MODULE:-$root/target/release/libredislock.so}

# Prints the README's first example in a language.
example() {
    awk -v fence="\`\`\`$1" '$0 == fence { inside = 1; next } inside && /^```/ { exit } inside' "$root/clients/node/README.md"
}

outside=$(mktemp -d)
"$server" --port 0 --unixsocket "$outside/socket" --dir "$outside" --save "" --loadmodule "$module" >/dev/null &
trap 'kill $!; rm -rf "$outside"' EXIT

mkdir "$outside/project"
cd "$outside/project"
echo '{ "private": true }' >package.json
export npm_config_prefer_offline=true npm_config_audit=false npm_config_fund=false
URL=file://$root bash -ec "$(example sh)"

{
    example ts | sed "s|redis://127.0.0.1:6379|$outside/socket|"
    echo 'console.log(await redis.get("order:42:state"));'
    echo 'await redis.quit();'
} >first.mjs
node first.mjs | grep -E 'sent under [0-9]+'
