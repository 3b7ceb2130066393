#!/usr/bin/env bash
# cargo-test.sh SUITE ARGUMENT...: runs `cargo test` for the make target SUITE. In place of a line for each test that
# passes, it shows the progress; with TEST it names them. All other output stays. It exits with 5 if no test has run.
set -euo pipefail
shopt -s lastpipe
# shellcheck source=scripts/results.sh
. "$(dirname "$0")/results.sh"

SECONDS_BETWEEN_REPORTS=10
PASSED='^test (.*) \.\.\. ok$'
TOTALS='^test result: .* ([0-9]+) passed; ([0-9]+) failed'
ROUTINE='^$|^test .* \.\.\. ignored|^running [0-9]+ test|^ +(Running|Doc-tests|Finished|Blocking) |^all doctests ran'
# The module has no tests in its documentation. To exclude its package would make cargo build the libraries once more.
ROUTINE+='|^warning: doc tests are not supported for crate type.*cdylib'

suite=$1
shift

passed=0 failed=0 passed_so_far=0 last_report=0
failure_report='' problems='' is_in_list=no

note_passed() { # TEST
    passed_so_far=$((passed_so_far + 1))

    if [[ -n ${TEST:-} ]]; then
        echo "$suite: ok $1"
    elif ((SECONDS - last_report >= SECONDS_BETWEEN_REPORTS)); then
        echo "$suite: $passed_so_far tests so far"
        last_report=$SECONDS
    fi
}

note_failed() { # TEST
    # A test in the documentation has spaces in its name, which begins with its file.
    local selection=${1%% *}
    [[ ${TEST:-} != *--ignored* ]] || selection="'--ignored $selection'"

    problems+="FAILED: $1"$'\n'
    problems+="    run it again: make $suite TEST=$selection${SERVER:+ SERVER=${SERVER@Q}}${MODULE:+ MODULE=$MODULE}"$'\n'
}

# A test program ends with the output of its failed tests, and then a list of them. Each begins with `failures:`.
read_failure_report() { # LINE
    failure_report+=$1$'\n'

    if [[ $1 == failures: ]]; then
        is_in_list=yes
    elif [[ $is_in_list == yes && $1 == "    "* ]]; then
        note_failed "${1#    }"
    else
        is_in_list=no
    fi
}

# Suites run concurrently, so a report is printed in one piece.
print_failure_report() {
    printf %s "$failure_report"
    failure_report=''
}

read_output() {
    local line

    while IFS= read -r line || [[ -n $line ]]; do
        if [[ $line =~ $TOTALS ]]; then
            passed=$((passed + BASH_REMATCH[1]))
            failed=$((failed + BASH_REMATCH[2]))
            print_failure_report
        elif [[ -n $failure_report || $line == failures: ]]; then
            read_failure_report "$line"
        elif [[ $line =~ $PASSED ]]; then
            note_passed "${BASH_REMATCH[1]}"
        elif [[ ! $line =~ $ROUTINE ]]; then
            printf '%s\n' "$line"
            # A program that crashes lists nothing.
            [[ $line != *"process didn't exit successfully"*signal* ]] || problems+="CRASHED:$line"$'\n'
        fi
    done

    print_failure_report
}

# make names its job server to every command, but lets only another make use it. cargo would warn about that.
unset MAKEFLAGS MFLAGS

status=0
"${CARGO:-cargo}" test "$@" 2>&1 | read_output || status=1

printf '%s%s: %d passed, %d failed\n' "$problems" "$suite" "$passed" "$failed"
((status != 0 || passed != 0)) || status=$NO_TEST
exit "$status"
