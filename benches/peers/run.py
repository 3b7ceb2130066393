"""Measures the tables that are named, and writes docs/benchmarks.json and its page.

run.sh starts it. With --needs it only prints what run.sh must bring for these tables.
contestants.py describes the programs that are measured, their orders and their answers.

Each table is printed and saved as soon as it is measured, so an interruption or a failure loses only that table.
"""

import json
import os
import resource
import signal
import subprocess
import sys
import time
import traceback

from cores import CLIENT_CORES, cores_kept_awake
from effort import SMOKE
from figures import Table, print_table
from machine import machine, versions
from servers import PACKAGES
from tables import TABLES

from kit.paths import ROOT

FOLDER = PACKAGES / "smoke" if SMOKE else ROOT / "docs"


def save(name: str, figures: Table) -> None:
    measured = {"machine": machine(), "versions": versions(TABLES[name].needs), "figures": figures}

    (FOLDER / "pictures").mkdir(parents=True, exist_ok=True)
    path = FOLDER / "benchmarks.json"
    results = json.loads(path.read_text()) if path.exists() else {}
    results[name] = measured

    # The renaming makes sure that an interruption leaves a whole file.
    draft = path.with_suffix(".draft")
    in_order = {table: results[table] for table in TABLES if table in results}
    draft.write_text(json.dumps(in_order, indent=1, ensure_ascii=False) + "\n")
    draft.replace(path)


def measure(name: str) -> None:
    print(f"== {name}\n", flush=True)
    start = time.monotonic()
    figures = TABLES[name].measure()

    print_table(figures)
    save(name, figures)
    print(f"{name}: measured in {time.monotonic() - start:.0f} s\n", flush=True)


def measure_all(names: list[str]) -> None:
    # So that the servers end, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended"))
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    os.sched_setaffinity(0, CLIENT_CORES)

    missing = list(names)

    try:
        with cores_kept_awake():
            for name in names:
                try:
                    measure(name)
                    missing.remove(name)
                except Exception:
                    traceback.print_exc()
    finally:
        if missing:
            print(f'Some tables were not measured. To measure them: make bench TABLES="{" ".join(missing)}"')
        if missing != names:
            subprocess.run([sys.executable, ROOT / "scripts/benchmarks.py", FOLDER], check=True)

    sys.exit(1 if missing else 0)


def main() -> None:
    names = [word for word in sys.argv[1:] if word != "--needs"] or list(TABLES)
    if unknown := [name for name in names if name not in TABLES]:
        sys.exit(f"there is no table {unknown[0]!r}, only: {' '.join(TABLES)}")
    if "--needs" in sys.argv:
        print(*sorted({need for name in names for need in TABLES[name].needs} - {"python"}))
    else:
        measure_all(names)


if __name__ == "__main__":
    main()
