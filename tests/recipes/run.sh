#!/usr/bin/env bash
# Tests the examples of the manual, with the installed client libraries for Python and Node.js.
# REDISLOCK_MODULE is the module to load, REDISLOCK_SERVERS names some of the servers; arguments go to pytest.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/python.sh
. scripts/python.sh
use_python
[[ -d target/clients-node/installed/node_modules ]] || clients/node/test.sh

# A test that hangs ends the run, and shows where.
pytest -o faulthandler_timeout=300 -o faulthandler_exit_on_timeout=true -o testpaths=tests/recipes "$@"
