#!/usr/bin/env bash
# Checks the package's format, lints and types.
set -euo pipefail
environment=$(realpath -m "${CARGO_TARGET_DIR:-$(dirname "$0")/../../target}")/lint
cd "$(dirname "$0")"

[[ -x $environment/bin/pip ]] || python3 -m venv "$environment"
export PATH=$environment/bin:$PATH
pip install --quiet --disable-pip-version-check 'mypy>=2,<3' 'ruff>=0.14,<1' 'redis>=8,<9'

ruff check --no-cache .
ruff format --no-cache --check .
mypy --cache-dir "$environment/mypy-package"
