#!/usr/bin/env bash
# Builds and packs the package in a fresh folder, and installs it with its compiled tests in target/clients-node/installed.
# REDISLOCK_LATEST=yes takes the registry's newest versions in place of the pinned ones.
set -euo pipefail
cd "$(dirname "$0")"
root=$(cd ../.. && pwd)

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
node test/readme.mjs node_modules/redislock-client/README.md
../node_modules/.bin/tsc --project test
