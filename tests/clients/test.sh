#!/usr/bin/env bash
# Tests the suite itself: lints, types and planted faults. It takes the first server, which must have LOCK.GUARD.
set -euo pipefail
cd "$(dirname "$0")/../.."
tests/clients/drivers/python.sh >/dev/null
environment=$(realpath "${CARGO_TARGET_DIR:-target}")/drivers/python
export PATH=$environment/bin:$PATH
pip install --quiet --disable-pip-version-check 'mypy>=2,<3' 'ruff>=0.14,<1'
ruff check --no-cache tests/clients
ruff format --no-cache --check tests/clients
MYPYPATH=clients/python/src mypy --strict --cache-dir "$environment/mypy" tests/clients
python -B tests/clients/planted.py
