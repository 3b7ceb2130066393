"""Measures the tables that are named, and writes docs/benchmarks.json and its page.

run.sh starts it. With --needs it only prints what run.sh must bring for these tables.
contestants.py describes the programs that are measured, their orders and their answers.
"""

import json
import os
import resource
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from machine import machine, versions
from servers import CLIENT_CORES, PACKAGES, cores_kept_awake
from tables import TABLES, SampledTable, WholeTable
from timing import PASSES, SMOKE, Column, measure_more

from kit.paths import ROOT


def save(name: str, figures: object) -> None:
    measured = {"machine": machine(), "versions": versions(TABLES[name].needs), "figures": figures}

    folder = PACKAGES / "smoke" if SMOKE else ROOT / "docs"
    (folder / "pictures").mkdir(parents=True, exist_ok=True)
    path = folder / "benchmarks.json"
    results = json.loads(path.read_text()) if path.exists() else {}

    path.write_text(json.dumps(results | {name: measured}, indent=1, ensure_ascii=False) + "\n")
    subprocess.run([sys.executable, ROOT / "scripts/benchmarks.py", folder], check=True)


@contextmanager
def noting_failure(name: str, failed: set[str]) -> Iterator[None]:
    """Prints an error, and adds the table to `failed`, so that the run continues with the other tables."""
    try:
        yield
    except Exception:
        traceback.print_exc()
        failed.add(name)


def measure_in_passes(tables: dict[str, SampledTable], failed: set[str]) -> None:
    columns = {name: table.columns() for name, table in tables.items()}
    figures: dict[str, dict[str, Column]] = {name: {} for name in tables}

    with ExitStack() as stack:
        # Closing a measurement ends its programs and servers.
        for measurements in columns.values():
            for measurement in measurements.values():
                stack.callback(measurement.close)

        for number in range(1, PASSES + 1):
            start = time.monotonic()

            for name in [name for name in tables if name not in failed]:
                with noting_failure(name, failed):
                    figures[name] |= measure_more(columns[name])

            print(f"pass {number} of {PASSES}: measured in {time.monotonic() - start:.0f} s", flush=True)

    for name in tables:
        if name not in failed:
            save(name, figures[name])


def measure_all(names: list[str]) -> None:
    # So that the servers end, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended"))
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    os.sched_setaffinity(0, CLIENT_CORES)

    tables = {name: TABLES[name] for name in names}
    failed: set[str] = set()

    with cores_kept_awake():
        if sampled := {name: table for name, table in tables.items() if isinstance(table, SampledTable)}:
            measure_in_passes(sampled, failed)

        for name, table in tables.items():
            if isinstance(table, WholeTable):
                with noting_failure(name, failed):
                    save(name, table.measure())
                    print(f"{name}: measured", flush=True)

    if failed:
        sys.exit(f"these tables failed: {' '.join(sorted(failed))}")


def main() -> None:
    names = [word for word in sys.argv[1:] if word != "--needs"] or [name for name in TABLES if name != "growth"]
    if unknown := [name for name in names if name not in TABLES]:
        sys.exit(f"there is no table {unknown[0]!r}, only: {' '.join(TABLES)}")
    if "--needs" in sys.argv:
        print(*sorted({need for name in names for need in TABLES[name].needs} - {"python"}))
    else:
        measure_all(names)


if __name__ == "__main__":
    main()
