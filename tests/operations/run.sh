#!/usr/bin/env bash
# run.sh [WORD] [ARGUMENT...]: runs the procedures of the manual on real servers, or those that have WORD in their name.
# Further arguments go to pytest.
#
# THOROUGH=yes adds further servers and deployments, and the upgrades from the last release, which need `make variants`.
# It needs Python 3.15 or later, openssl, HAProxy, and the debug build of the command-line tool.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/python.sh
. scripts/python.sh
use_python

# Each procedure has six to nine servers, which mostly wait.
MOST_WORKERS=$(pytest_workers 14)

# Some steps of the manual are only for one of these servers, so each run needs them.
scripts/servers.sh redis-7.0 redis-8.8 valkey-9.1 >/dev/null
[[ ${THOROUGH:-} != yes ]] || scripts/servers.sh valkey-sid >/dev/null

pytest=(pytest tests/operations)
[[ ${THOROUGH:-} == yes ]] || pytest+=(-m "not thorough")
if [[ $# != 0 && $1 != -* ]]; then
    pytest+=(-k "$1")
    shift
fi

# An idle worker would only cost its start.
tests=$("${pytest[@]}" --collect-only --quiet | grep -c :: || true)
exec "${pytest[@]}" --numprocesses $((tests < MOST_WORKERS ? tests : MOST_WORKERS)) --maxschedchunk 1 "$@"
