#!/usr/bin/env bash
# Checks the format, lints and types of all Python outside clients/python: scripts, tests and benchmarks.
set -euo pipefail
cd "$(dirname "$0")/.."
environment=$(realpath -m "${CARGO_TARGET_DIR:-target}")/lint

[[ -x $environment/bin/pip ]] || python3 -m venv "$environment"
export PATH=$environment/bin:$PATH MYPY_CACHE_DIR=$environment/mypy MYPYPATH=tests:clients/python/src
pip install --quiet --disable-pip-version-check 'mypy>=2,<3' 'ruff>=0.14,<1' 'redis>=8,<9' 'valkey>=6,<7'

ruff check --no-cache
ruff format --no-cache --check

mypy --strict tests/kit tests/clients
mypy --strict tests/operations
mypy scripts packaging
mypy --ignore-missing-imports benches/peers/run.py
mypy --strict tests/released
