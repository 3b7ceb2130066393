#!/usr/bin/env bash
# Tests the suite itself with planted faults. It takes the first server, which must have LOCK.GUARD.
set -euo pipefail
cd "$(dirname "$0")/../.."
tests/clients/drivers/python.sh >/dev/null
environment=$(realpath "${CARGO_TARGET_DIR:-target}")/drivers/python
export PATH=$environment/bin:$PATH
PYTHONPATH=tests python -B tests/clients/planted.py
