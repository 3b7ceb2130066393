#!/usr/bin/env bash
# suite.sh COMMAND...: runs one suite for the Makefile.
#
# `make python node TEST=cluster` must pass if only one of the two has such a test, and fail if neither has. So with TEST,
# a suite that finds no test passes here, and any other creates the file TESTS_RAN. The Makefile looks for it at the end.
set -euo pipefail
# shellcheck source=scripts/results.sh
. "$(dirname "$0")/results.sh"

[[ -n ${TESTS_RAN:-} ]] || exec "$@"

# A test that runs make has a command of its own.
run_part env --unset TESTS_RAN "$@"
((result != NO_TEST)) || exit 0

mkdir -p "$(dirname "$TESTS_RAN")"
touch "$TESTS_RAN"
exit "$result"
