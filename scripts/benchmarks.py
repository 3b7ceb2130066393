#!/usr/bin/env python3
"""Fills in the tables of docs/benchmarks.md and the table of events in docs/guarantees.md, and draws the chart.

The figures are in the benchmarks.json that `make bench` writes. With a folder as its argument, the script reads the
figures there, and writes copies of the pages there. With --check it only says whether the files are up to date.
"""

import json
import re
import sys
from collections.abc import Callable
from pathlib import Path

from benchmark_page import chart, faults, libraries, machines, replicas, server
from benchmark_page.formats import table
from benchmark_page.results import NotMeasuredError, Results

ROOT = Path(__file__).resolve().parent.parent
# In a page, a comment with the table's name stands directly above each table.
MARKED_TABLE = re.compile(r"^<!-- (?P<name>\w+) -->\n(?:\|.*\n)*", re.MULTILINE)
Tables = dict[str, Callable[[Results], str]]
TABLES: Tables = {
    "server": server.locks,
    "requests": server.requests,
    "growth": server.growth,
    "other_applications": server.other_applications,
    "memory": server.memory,
    "expiry": server.expiry,
    "libraries": libraries.by_language,
    "special_cases": libraries.special_cases,
    "overlaps": faults.overlaps,
    "price": faults.price,
    "shared_connection": faults.shared_connection,
    "other_applications_with_replicas": replicas.other_applications,
    "killed": faults.killed,
    "redlock": libraries.redlock,
    "other_servers": libraries.other_servers,
    "machines": machines.runs,
}
PAGES: dict[str, Tables] = {"benchmarks.md": TABLES, "guarantees.md": {"events": faults.events}}


def marked_table(name: str, tables: Tables, results: Results) -> str:
    try:
        rows = tables[name](results)
    except NotMeasuredError as missing:
        rows = table(["not measured"], [[f"`{missing}`"]])

    return f"<!-- {name} -->\n{rows}\n"


def page(name: str, tables: Tables, results: Results) -> str:
    text = (ROOT / "docs" / name).read_text()

    # A table that has lost its comment would keep its old figures unnoticed.
    if unmatched := set(MARKED_TABLE.findall(text)) ^ set(tables):
        sys.exit(f"the comments of docs/{name} and its tables differ in: {', '.join(sorted(unmatched))}")

    return MARKED_TABLE.sub(lambda found: marked_table(found["name"], tables, results), text)


def main() -> None:
    folder = next((Path(word) for word in sys.argv[1:] if word != "--check"), ROOT / "docs")
    results = Results(json.loads((folder / "benchmarks.json").read_text()))

    files = {folder / name: page(name, tables, results) for name, tables in PAGES.items()}
    if "commands" in results.tables:
        files[folder / "pictures/benchmark.svg"] = chart.picture(results)

    if "--check" not in sys.argv:
        for path, text in files.items():
            path.write_text(text)
    elif stale := [path.name for path, text in files.items() if not path.exists() or path.read_text() != text]:
        sys.exit(f"not what scripts/benchmarks.py writes: {', '.join(stale)}. Run it, and look at them")


if __name__ == "__main__":
    main()
