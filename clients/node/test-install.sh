#!/usr/bin/env bash
# Follows the README in a folder outside the checkout: installs the last commit from a git URL, and takes the first lock.
# It also checks that the installation fails, with the cause, if the package can't be built.
# REDISLOCK_MODULE is the module that the server loads.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
server=${REDISLOCK_SERVERS_DIR:-$root/target/servers}/default/redis-server
module=${REDISLOCK_MODULE:-$root/target/release/libredislock.so}

# Prints the README's first example in a language.
example() {
    awk -v fence="\`\`\`$1" '$0 == fence { inside = 1; next } inside && /^```/ { exit } inside' "$root/clients/node/README.md"
}

fail() { # MESSAGE
    echo "FAILED: $1" >&2
    exit 1
}

enter_new_project() { # FOLDER
    mkdir "$1"
    cd "$1"
    echo '{ "private": true }' >package.json
}

# Runs the commands of a reader who does not clone. They must fail, and print the cause.
expect_failed_installation() { # PATTERN_OF_CAUSE
    if bash -c "$(example sh | grep -v '^git clone')" >log 2>&1; then
        fail "the installation has succeeded without the package"
    fi

    grep -E "$1" log || fail "the installation does not print why it has failed: $(<log)"
}

outside=$(mktemp -d)
"$server" --port 0 --unixsocket "$outside/socket" --dir "$outside" --save "" --loadmodule "$module" >/dev/null &
trap 'kill $!; rm -rf "$outside"' EXIT
export npm_config_prefer_offline=true npm_config_audit=false npm_config_fund=false

# A reader's shell has no `set -e`, so the commands run without it.
enter_new_project "$outside/project"
URL=file://$root bash -c "$(example sh)"

# readme.test.ts runs the page's whole program. This takes its first lock, shows the result, and closes the client.
example ts | sed "s|redis://127.0.0.1:6379|$outside/socket|" >example.mts
echo 'console.log(await redis.get("order:42:state"));' >>example.mts
echo 'await redis.quit();' >>example.mts
node example.mts | grep -E 'sent under [0-9]+'

# The source does not compile. The compiler prints that on stdout, which the README's command captures.
echo 'export const broken: number = "text";' >>"$outside/redislock/clients/node/src/index.ts"
enter_new_project "$outside/broken"
expect_failed_installation 'index.ts.*error TS'

# The checkout is missing. npm prints that only on stderr.
rm -rf "$outside/redislock"
enter_new_project "$outside/missing"
expect_failed_installation 'ENOENT.*redislock/clients/node'
