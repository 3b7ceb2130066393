#!/usr/bin/env bash
set -euo pipefail
folder=$(realpath -m "${CARGO_TARGET_DIR:-target}")/drivers/node
mkdir -p "$folder"
cmp -s {clients/node,"$folder"}/package-lock.json || rm -rf "$folder/node_modules"
rm -rf "$folder"/{src,dist}
cp -r clients/node/{*.json,.npmrc,src} tests/clients/drivers/node.mjs "$folder"
cd "$folder"
[[ -d node_modules ]] || npm ci --ignore-scripts --silent --no-audit --no-fund >&2
npm run --silent build >&2
libraries=(ioredis redis)
[[ ${THOROUGH:-} != yes && ${REDISLOCK_LIBRARIES:-} != all ]] || libraries+=(ioredis-5 redis-5)
for library in "${libraries[@]}"; do
    printf 'node-%s node %q %s\n' "$library" "$folder/node.mjs" "$library"
done
