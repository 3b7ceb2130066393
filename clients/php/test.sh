#!/usr/bin/env bash
# Tests the package with this machine's PHP and libraries, and with those of newer Debian suites. With an argument, only
# the tests with that text in their name run.
#   REDISLOCK_SERVERS     PHPUnit runs on each of them, and everything else on the first
#   REDISLOCK_PHP_SUITES  the newer suites; it may be empty
#   REDISLOCK_LATEST=yes  downloads them again, to get their newest versions
set -euo pipefail
cd "$(dirname "$0")/../.."

[[ ${REDISLOCK_LATEST:-} != yes ]] || rm -rf "${CARGO_TARGET_DIR:-target}/php"

newer=()
for suite in ${REDISLOCK_PHP_SUITES-trixie sid}; do
    program=$(clients/php/tests/debian-php.sh "$suite")
    newer+=(--newer "$program")
done

PYTHONPATH=tests PYTHONDONTWRITEBYTECODE=1 python3 clients/php/tests/run.py "${newer[@]}" "$@"
