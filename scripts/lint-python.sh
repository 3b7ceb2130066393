#!/usr/bin/env bash
# Checks the format, lints and types of all Python outside clients/python: scripts, tests and benchmarks.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/python.sh
. scripts/python.sh
use_python
export MYPY_CACHE_DIR=${CARGO_TARGET_DIR:-target}/mypy/scripts MYPYPATH=tests:clients/python/src

ruff check --no-cache
ruff format --no-cache --check

mypy --strict tests/kit tests/clients
mypy --strict tests/operations
mypy --strict tests/sentinel
mypy scripts packaging
mypy --ignore-missing-imports benches/peers/run.py benches/peers/locks_asyncio.py
mypy --strict benches/failover/measure.py
mypy --strict tests/systemd
mypy --strict --ignore-missing-imports proof
