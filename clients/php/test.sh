#!/usr/bin/env bash
# Tests the package with the PHP and the libraries of Debian's newest suite. With an argument, only the tests with that
# text in their name run.
#   THOROUGH=yes          also tests with this machine's PHP and an older suite, and runs PHPUnit on all REDISLOCK_SERVERS
#   REDISLOCK_PHP_SUITES  the newer suites; it may be empty
#   REDISLOCK_LATEST=yes  downloads them again, to get their newest versions
set -euo pipefail
cd "$(dirname "$0")/../.."

[[ ${REDISLOCK_LATEST:-} != yes ]] || rm -rf "${CARGO_TARGET_DIR:-target}/php"

suites=sid
[[ ${THOROUGH:-} != yes ]] || suites="trixie sid"

newer=()
for suite in ${REDISLOCK_PHP_SUITES-$suites}; do
    program=$(clients/php/tests/debian-php.sh "$suite")
    newer+=(--newer "$program")
done

PYTHONPATH=tests PYTHONDONTWRITEBYTECODE=1 python3 clients/php/tests/run.py "${newer[@]}" "$@"
