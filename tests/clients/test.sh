#!/usr/bin/env bash
# Tests the suite itself with planted faults. It takes the first server, which must have LOCK.GUARD.
set -euo pipefail
cd "$(dirname "$0")/../.."
PYTHONPATH=tests python3 -B tests/clients/planted.py "$@"
