#!/usr/bin/env bash
# Tests the installed package, and its build.
# REDISLOCK_MODULE is the module to load, REDISLOCK_SERVERS names some of the servers; arguments go to pytest.
# It uses only the first of those servers, unless THOROUGH=yes.
# With REDISLOCK_LATEST=yes it takes the newest client libraries.
set -euo pipefail
dist=$(realpath -m "${CARGO_TARGET_DIR:-$(dirname "$0")/../../target}")/clients-python
for path in REDISLOCK_MODULE REDISLOCK_SERVERS_DIR; do
    [[ -z ${!path:-} ]] || export "$path=$(realpath "${!path}")"
done
servers=${REDISLOCK_SERVERS:-default}
[[ ${THOROUGH:-} == yes ]] || export REDISLOCK_SERVERS=${servers%%,*}

# shellcheck source=scripts/python.sh
. "$(dirname "$0")/../../scripts/python.sh"
use_python
cd "$(dirname "$0")"

pytest -p no:cacheprovider --numprocesses 4 --dist worksteal -m 'not slow' "$@"
hatchling build --directory "$dist"
