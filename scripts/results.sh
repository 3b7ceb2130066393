# shellcheck shell=bash
# For a suite that runs in several parts. A script reads this file with `.`, and ends with `exit "$result"`.

# The status of a runner that was told to select tests, and found none. pytest has this convention.
NO_TEST=5

# The status of the first part that has failed. Otherwise 0, as soon as one part has run a test.
result=$NO_TEST

run_part() { # COMMAND...
    local status=0
    "$@" || status=$?

    if ((status != NO_TEST && (result == NO_TEST || result == 0))); then
        result=$status
    fi
}
