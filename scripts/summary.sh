#!/usr/bin/env bash
# summary.sh COMMAND...: runs a command that runs cargo-test.sh several times, and ends its output with a summary. Suites run
# concurrently, so a failure can be far above the end. It fails if the command does.
set -uo pipefail

log=$(mktemp)
trap 'rm -f "$log"' EXIT

"$@" 2>&1 | tee "$log"
status=$?

awk -v status="$status" '
    /^[a-z-]+: [0-9]+ passed, [0-9]+ failed$/ {
        passed += $2
        failed += $4
    }

    /^(FAILED|CRASHED|    run it again): / { problems = problems $0 "\n" }

    /^RETRY: / { retries = retries $0 "\n" }

    END {
        if (status != 0 && problems == "") {
            problems = "FAILED outside of the tests: see the errors above\n"
        }

        printf "\n%s%s%d passed, %d failed\n", retries, problems, passed, failed
        exit status != 0
    }
' "$log"
