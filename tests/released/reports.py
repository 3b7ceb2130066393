"""Reads the reports of the languages' test runners."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree


class IncompleteError(Exception):
    """Some tests did not run."""


@dataclass(frozen=True)
class Result:
    """A test that was skipped has not passed. Go names no files, so all its tests count as one file."""

    file: str
    name: str
    has_passed: bool


def read(report: Path) -> list[Result]:
    reader = {".xml": junit, ".tap": tap, ".go-test": go_test, ".cargo-test": cargo_test}[report.suffix]
    return list(reader(report.stem, report.read_text(errors="replace")))


def junit(title: str, text: str) -> Iterator[Result]:
    try:
        suite = ElementTree.fromstring(text)
    except ElementTree.ParseError as error:
        raise IncompleteError("it has no end") from error

    for case in suite.iter("testcase"):
        file = case.get("classname", "").rpartition(".")[2]
        has_passed = all(child.tag not in ("failure", "error", "skipped") for child in case)
        yield Result(file, f"{title} {file} {case.get('name')}", has_passed)


def tap(file: str, text: str) -> Iterator[Result]:
    # Node.js reports a file that crashed or timed out as a test with its path.
    if "\n1.." not in text or re.search(rf"^not ok .*/{re.escape(file)}$", text, re.MULTILINE):
        raise IncompleteError("its process ended early")

    path: list[str] = []
    results = []
    for indent, kind, name in re.findall(r"^( *)(# Subtest:|ok|not ok) (?:\d+ - )?(.*)", text, re.MULTILINE):
        path[len(indent) // 4 :] = [name]
        if kind != "# Subtest:":
            results.append(Result(file, "/".join([file, *path]), kind == "ok" and " # SKIP" not in name))

    return without_parents(results)


def go_test(file: str, text: str) -> Iterator[Result]:
    ends = re.findall(r"--- (PASS|FAIL|SKIP): (\S+)", text)
    results = [Result(file, name, end == "PASS") for end, name in ends]

    require(re.findall(r"^(?:=== RUN +)?((?:Test|Example)\S*)$", text, re.MULTILINE), results)
    return without_parents(results)


def cargo_test(_: str, text: str) -> Iterator[Result]:
    ends = re.findall(r"test (\S+) \.\.\. (ok|FAILED|ignored)", text)
    results = [Result(name.rpartition("::")[0], name, end == "ok") for name, end in ends]

    require(re.findall(r"^(\S+): test$", text, re.MULTILINE), results)
    return iter(results)


def require(names: list[str], results: list[Result]) -> None:
    if missing := set(names) - {result.name for result in results}:
        raise IncompleteError(f"{len(missing)} have no result, such as {min(missing)}")


def without_parents(results: list[Result]) -> Iterator[Result]:
    """Leaves out each test that only repeats the result of a subtest."""
    for result in results:
        subtests = (other for other in results if other.name.startswith(f"{result.name}/"))
        if all(subtest.has_passed != result.has_passed for subtest in subtests):
            yield result
