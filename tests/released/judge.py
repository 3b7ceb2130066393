"""judge.py PACKAGE FOLDER [RELEASE]: compares the reports in the folder with expected.toml."""

import os
import re
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

from reports import IncompleteError, Result, read

# The status if ONLY has selected nothing: see scripts/results.sh.
NO_TEST = 5


def matches(pattern: str, result: Result) -> bool:
    return re.fullmatch(re.escape(pattern).replace(r"\*", ".*"), result.name) is not None


def surprises(results: list[Result], expected: list[str]) -> Iterator[str]:
    for result in results:
        is_listed = any(matches(pattern, result) for pattern in expected)
        if result.has_passed and is_listed:
            yield f"is listed, but passes: {result.name}"
        if not result.has_passed and not is_listed:
            yield f"does not pass, and is not listed: {result.name}"


def gaps(results: list[Result], expected: list[str]) -> Iterator[str]:
    """What only a run of all tests can show."""
    if not results:
        yield "no test ran"

    for pattern in expected:
        if not any(matches(pattern, result) for result in results):
            yield f"is listed, but did not run: {pattern}"

    working = {result.file for result in results if result.has_passed}
    for file in sorted({result.file for result in results} - working):
        yield f"no test of the file '{file}' passes"


def main(package: str, folder: str, release: str | None = None) -> int:
    entries = tomllib.loads(Path(__file__).with_name("expected.toml").read_text())[package]
    entries = [entry for entry in entries if entry.get("release", release) == release]
    expected = [pattern for entry in entries for pattern in entry["tests"]]
    problems = [f"is listed without a reason: {entry['tests']}" for entry in entries if not entry.get("reason")]

    results: list[Result] = []
    for report in sorted(Path(folder).iterdir()):
        try:
            results += read(report)
        except IncompleteError as error:
            problems.append(f"tests of {report.name} did not run: {error}")

    problems += surprises(results, expected)
    if not os.environ.get("ONLY"):
        problems += gaps(results, expected)

    for problem in problems:
        print(f"FAILED {package}: {problem}")

    passed = sum(result.has_passed for result in results)
    print(f"{package}: {passed} of {len(results)} released tests pass; the reports are in {folder}")
    if problems:
        return 1
    return 0 if results else NO_TEST


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
