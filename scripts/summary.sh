#!/usr/bin/env bash
# summary.sh COMMAND...: runs a command that runs Rust tests, and ends its output with a summary. Test programs run side by
# side, so a failure can be a thousand lines above the end. It fails if the command does, or if no test has run.
set -uo pipefail

log=$(mktemp)
trap 'rm -f "$log"' EXIT

"$@" 2>&1 | tee "$log"
status=$?

awk -v status="$status" -v server="${SERVER:+ SERVER=$SERVER}" '
    /^test result: / {
        passed += $4
        failed += $6
    }

    # Each program lists its failed tests at its end. A test in the documentation has spaces in its name.
    /^failures:$/ {
        is_in_list = 1
        next
    }
    is_in_list && /^    / {
        problems = problems "FAILED: " substr($0, 5) "\n    run it again: make test TEST=" $1 server "\n"
        next
    }
    { is_in_list = 0 }

    # A program that crashes lists nothing.
    /^ +process didn.t exit successfully: .*signal/ { problems = problems "CRASHED:" $0 "\n" }

    END {
        if (status != 0 && problems == "") {
            problems = "FAILED outside of the tests: see the errors above\n"
        } else if (status == 0 && passed == 0) {
            problems = "FAILED: no test has run\n"
        }

        printf "\n%s%d passed, %d failed\n", problems, passed, failed
        exit problems != ""
    }
' "$log"
