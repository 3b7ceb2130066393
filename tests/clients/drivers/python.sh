#!/usr/bin/env bash
set -euo pipefail
environment=$(realpath -m "${CARGO_TARGET_DIR:-target}")/drivers/python
[[ -x $environment/bin/pip ]] || python3 -m venv "$environment"
"$environment/bin/pip" install --quiet --disable-pip-version-check ./clients/python >&2
for front in blocking asyncio; do
    printf 'python-%s %q %q %s\n' "$front" "$environment/bin/python" "$PWD/tests/clients/drivers/python.py" "$front"
done
