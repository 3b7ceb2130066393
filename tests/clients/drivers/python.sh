#!/usr/bin/env bash
set -euo pipefail
environment=$(realpath -m "${CARGO_TARGET_DIR:-target}")/drivers/python
[[ -x $environment/bin/pip ]] || python3 -m venv "$environment"
"$environment/bin/pip" install --quiet --disable-pip-version-check 'redis>=8,<9' 'valkey>=6,<7' >&2
libraries=(redis redis.asyncio)
[[ ${THOROUGH:-} != yes && ${REDISLOCK_LIBRARIES:-} != all ]] || libraries+=(valkey valkey.asyncio)
for library in "${libraries[@]}"; do
    printf 'python-%s PYTHONPATH=%q %q -B %q %s\n' \
        "$library" "$PWD/clients/python/src" "$environment/bin/python" "$PWD/tests/clients/drivers/python.py" "$library"
done
