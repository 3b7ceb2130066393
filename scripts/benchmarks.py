#!/usr/bin/env python3
"""Writes benchmarks.md and its picture from benchmarks.json, in docs or in the folder that is named. With --check it
only says whether they are up to date.

`make bench` measures the figures. The fixed text is in benches/peers/page.md, and scripts/benchmark_page makes every
sentence and table that depends on a figure.
"""

import json
import sys
from collections.abc import Callable
from pathlib import Path

from benchmark_page import chart, faults, libraries, machines, server
from benchmark_page.results import NotMeasuredError, Results

ROOT = Path(__file__).resolve().parent.parent
# Each gives the paragraphs that take the place of its name in page.md.
SECTIONS: dict[str, Callable[[Results], list[str]]] = {
    "server": server.locks,
    "other_applications": server.other_applications,
    "contended": libraries.contended,
    "uncontended": libraries.uncontended,
    "python_clients": libraries.python_clients,
    "chart": chart.section,
    "hand_offs": libraries.hand_offs,
    "failovers": faults.failovers,
    "price": faults.price,
    "killed": faults.killed,
    "redlock": libraries.redlock,
    "other_servers": libraries.other_servers,
    "machines": machines.section,
}


def page(results: Results) -> str:
    parts = {}

    for name, section in SECTIONS.items():
        try:
            parts[name] = "\n\n".join(section(results))
        except NotMeasuredError as missing:
            parts[name] = f"The table `{missing}` has not been measured."

    return (ROOT / "benches/peers/page.md").read_text().format_map(parts)


def main() -> None:
    folder = next((Path(word) for word in sys.argv[1:] if word != "--check"), ROOT / "docs")
    results = Results(json.loads((folder / "benchmarks.json").read_text()))

    files = {folder / "benchmarks.md": page(results)}
    if "commands" in results.tables:
        files[folder / "pictures/benchmark.svg"] = chart.picture(results)

    if "--check" not in sys.argv:
        for path, text in files.items():
            path.write_text(text)
    elif stale := [path.name for path, text in files.items() if not path.exists() or path.read_text() != text]:
        sys.exit(f"not what scripts/benchmarks.py writes: {', '.join(stale)}. Run it, and look at them")


if __name__ == "__main__":
    main()
