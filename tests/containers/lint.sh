#!/usr/bin/env bash
# Checks the types of these tests and of tests/dist, and the schemas of YAML files. scripts/lint-python.sh runs ruff.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/python.sh
. scripts/python.sh
use_python

MYPYPATH=tests:clients/python/src mypy --strict --follow-imports=silent --untyped-calls-exclude=redis \
    --cache-dir "${CARGO_TARGET_DIR:-target}/mypy/containers" tests/containers tests/dist
check-jsonschema --builtin-schema vendor.compose-spec compose.yaml
check-jsonschema --builtin-schema vendor.github-issue-forms .github/ISSUE_TEMPLATE/*.yml
