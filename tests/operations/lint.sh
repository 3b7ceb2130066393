#!/usr/bin/env bash
# Checks the format, lints and types of these tests.
set -euo pipefail
cd "$(dirname "$0")/../.."
environment=$(realpath -m "${CARGO_TARGET_DIR:-target}")/operations
[[ -x $environment/bin/pip ]] || python3 -m venv "$environment"
export PATH=$environment/bin:$PATH
pip install --quiet --disable-pip-version-check 'mypy>=2,<3' 'ruff>=0.14,<1'

ruff check --no-cache tests/operations
ruff format --no-cache --check tests/operations
MYPYPATH=tests/clients mypy --strict --cache-dir "$environment/mypy" tests/operations
