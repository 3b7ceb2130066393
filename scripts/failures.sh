#!/usr/bin/env bash
# failures.sh LOG: prints the tests that failed in a log of `make test-all`, each with its message.
# Suites run side by side, so a failure can be thousands of lines above the end, which is all that some CI systems show.
set -euo pipefail

awk '
    function show() {
        if (!seen[$0]++ && ++shown <= 16) {
            print substr($0, 1, 400)
        }
    }

    # test-all.sh puts the name of its part before each line.
    { sub(/^(rust|python_library|languages|operations|builds|servers|variants|libraries|platforms): /, "") }

    /^ *$/ { next }

    messages > 0 {
        messages--
        show()
        next
    }

    # Rust, Go, Node.js and the suite of the clients give the message on the next line.
    / panicked at |^ *--- FAIL: |^✖ .*ms\)$|^FAILED [^ ]+ on / { messages = 1; show() }

    # JUnit: the test, its exception, and the line of the test.
    /^  JUnit Jupiter:|^    => |^ +redislock\.tests\.[A-Za-z]+Test\./ { show() }

    # pytest, a crash of Go or Python, and the target of make.
    /^(FAILED|ERROR):? |^panic: |^WARNING: DATA RACE|^[A-Za-z]+Error|^make\[[0-9]+\]: \*\*\* \[/ { show() }
' "$1"
