#!/usr/bin/env bash
# Tests the files for containers without an engine: their syntax, and their settings on a real server.
# REDISLOCK_MODULE is the module to load, REDISLOCK_SERVERS names the servers; arguments go to pytest.
set -euo pipefail
cd "$(dirname "$0")/../.."
environment=$(realpath -m "${CARGO_TARGET_DIR:-target}")/containers
[[ -x $environment/bin/pip ]] || python3 -m venv "$environment"
export PATH=$environment/bin:$PATH PYTHONDONTWRITEBYTECODE=1
pip install --quiet --no-compile --disable-pip-version-check --requirement tests/containers/requirements.txt

check-jsonschema --builtin-schema vendor.compose-spec compose.yaml
pytest -p no:cacheprovider --rootdir tests/containers tests/containers "$@"
