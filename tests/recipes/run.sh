#!/usr/bin/env bash
# Tests the examples of the manual, with the packages that the tests of the clients have installed below the target
# folder. REDISLOCK_MODULE is the module to load, REDISLOCK_SERVERS names some of the servers; arguments go to pytest.
set -euo pipefail
cd "$(dirname "$0")/../.."
environment=$(realpath -m "${CARGO_TARGET_DIR:-target}")/python
[[ -x $environment/bin/pytest ]] || clients/python/test.sh
[[ -d target/clients-node/installed/node_modules ]] || clients/node/test.sh
export PATH=$environment/bin:$PATH PYTHONPATH=$PWD/tests PYTHONDONTWRITEBYTECODE=1

# A test that hangs ends the run, and shows where.
pytest -p no:cacheprovider --rootdir tests/recipes -o faulthandler_timeout=300 -o faulthandler_exit_on_timeout=true \
    "${@:-tests/recipes}"
