#!/usr/bin/env bash
set -euo pipefail
# shellcheck source=scripts/python.sh
. scripts/python.sh
use_python

libraries=(redis redis.asyncio)
[[ ${THOROUGH:-} != yes && ${REDISLOCK_LIBRARIES:-} != all ]] || libraries+=(valkey valkey.asyncio)
for library in "${libraries[@]}"; do
    printf 'python-%s %q %q %s\n' "$library" "$(command -v python)" "$PWD/tests/clients/drivers/python.py" "$library"
done
