#!/usr/bin/env bash
# Builds and packs the package in a fresh folder, installs it into another one, and runs the tests against that.
# REDISLOCK_MODULE is the module that the servers load; a word after the command runs the tests whose file has it.
# It uses the first of REDISLOCK_SERVERS. THOROUGH=yes adds the others, and the oldest ioredis and node-redis.
# REDISLOCK_LATEST=yes takes the registry's newest versions in place of the pinned ones.
# The slow tests, *.scene.ts, do not run with REDISLOCK_SCENES=no.
set -euo pipefail
cd "$(dirname "$0")"
root=$(cd ../.. && pwd)
export REDISLOCK_ROOT=$root
export REDISLOCK_SERVERS_DIR=${REDISLOCK_SERVERS_DIR:-$root/target/servers}
export REDISLOCK_MODULE=${REDISLOCK_MODULE:-$root/target/release/libredislock.so}

fresh=$root/target/clients-node
rm -rf "$fresh"
mkdir -p "$fresh/installed"
cp -r package.json package-lock.json .npmrc tsconfig.json README.md LICENSE-* src test "$fresh"
cd "$fresh"
export npm_config_prefer_offline=true
# As in a fresh checkout: it installs the tools and builds by itself.
npm pack --loglevel=error
if [[ ${REDISLOCK_LATEST:-} == yes ]]; then
    npm install --prefer-offline=false --prefer-online --ignore-scripts --legacy-peer-deps --no-audit --no-fund \
        --save-dev ioredis@latest redis@latest
fi

# The client libraries are found one folder up, the package itself is the one that was packed.
cd installed
echo '{ "private": true, "type": "module" }' >package.json
npm install --no-audit --no-fund ../redislock-client-*.tgz
mv ../test .
node test/readme.mjs node_modules/redislock-client/README.md current
node test/readme.mjs test/released.md released
../node_modules/.bin/tsc --project test

shopt -s nullglob
tests=(test/dist/*"${1:-}"*.test.js)
scenes=(test/dist/*"${1:-}"*.scene.js)
[[ ${REDISLOCK_SCENES:-} != no ]] || scenes=()
((${#tests[@]} + ${#scenes[@]})) || { echo "no test file has '${1:-}' in its name" >&2 && exit 1; }

servers=${REDISLOCK_SERVERS:-default}
[[ ${THOROUGH:-} == yes ]] || servers=${servers%%,*}

for server in ${servers//,/ }; do
    REDISLOCK_SERVERS=$server node --test --test-reporter=spec --test-force-exit --test-timeout=300000 \
        --test-concurrency=3 "${scenes[@]}" "${tests[@]}"

    # The slow tests and the oldest libraries run on the first server only.
    scenes=()
    unset THOROUGH
    ((${#tests[@]})) || break
done
