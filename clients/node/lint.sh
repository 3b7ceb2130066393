#!/usr/bin/env bash
# Checks the format, the lints and the types of the package, and the format and the lints of every .mjs file of the
# repository. With --write, it repairs what it can.
set -euo pipefail
cd "$(dirname "$0")/../.."

# This installs the tools, and compiles the source.
tests/clients/drivers/node.sh >/dev/null
biome=$(realpath "${CARGO_TARGET_DIR:-target}")/drivers/node/node_modules/.bin/biome

# Biome takes the folder in which it runs for the root of its configuration.
root=$PWD
cd clients/node
find "$root" \( -name target -o -name node_modules -o -name vendor -o -name .git \) -prune -o -name '*.mjs' -print0 |
    xargs -0 "$biome" check --error-on-warnings "$@" src test package.json
