#!/usr/bin/env bash
# Checks the package's format, lints and types.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/python.sh
. scripts/python.sh
use_python
cache=$(realpath -m "${CARGO_TARGET_DIR:-target}")/mypy/client
cd clients/python

ruff check --no-cache .
ruff format --no-cache --check .
mypy --cache-dir "$cache"
