#!/usr/bin/env bash
set -euo pipefail
folder=$(realpath -m "${CARGO_TARGET_DIR:-target}")/drivers/node
mkdir -p "$folder"
cmp -s {clients/node,"$folder"}/package-lock.json || rm -rf "$folder/node_modules"
rm -rf "$folder"/{src,dist}
cp -r clients/node/{*.json,.npmrc,src} tests/clients/drivers/node.mjs "$folder"
cd "$folder"
[[ -d node_modules ]] || npm ci --silent --no-audit --no-fund >&2
npm run --silent build >&2
printf 'node-%s node %q %s\n' ioredis "$folder/node.mjs" ioredis redis "$folder/node.mjs" redis
