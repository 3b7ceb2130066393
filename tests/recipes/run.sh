#!/usr/bin/env bash
# Tests the examples of the manual, with the client libraries of this checkout. `make debug` builds the Rust examples.
# REDISLOCK_MODULE is the module to load, REDISLOCK_SERVERS names some of the servers; arguments go to pytest.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/python.sh
. scripts/python.sh
use_python 'PyMySQL>=1.2,<2'
[[ -d target/clients-node/installed/node_modules ]] || clients/node/build.sh
# On a new machine, this takes longer than a test may.
clients/java/build.sh >/dev/null
tests/recipes/get-nginx.sh

# A test that hangs ends the run, and shows where.
pytest -o faulthandler_timeout=300 -o faulthandler_exit_on_timeout=true -o testpaths=tests/recipes "$@"
