"""The tables of docs/benchmarks.md follow the figures, and its sentences stay as they were written."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from kit.paths import ROOT


@pytest.fixture
def results() -> Any:
    return json.loads((ROOT / "docs/benchmarks.json").read_text())


def page_of(results: Any, folder: Path) -> str:
    (folder / "pictures").mkdir(exist_ok=True)
    (folder / "benchmarks.json").write_text(json.dumps(results))
    subprocess.run([sys.executable, ROOT / "scripts/benchmarks.py", folder], check=True)

    return (folder / "benchmarks.md").read_text()


def test_a_new_figure_changes_only_its_row(results: Any, tmp_path: Path) -> None:
    before = (ROOT / "docs/benchmarks.md").read_text().splitlines()
    pipelined = results["server"]["figures"]["pipelined"]
    pipelined["redislock"]["time"] = 7.5 * pipelined["SET"]["time"]

    after = page_of(results, tmp_path).splitlines()

    (changed,) = (new for old, new in zip(before, after, strict=True) if new != old)
    assert changed.startswith("| **redislock, as the client libraries use it** |")
    assert "(×7.5)" in changed


def test_an_overlap_with_replicas_and_a_failed_run_are_not_hidden(results: Any, tmp_path: Path) -> None:
    clean = {"runs": 2, "failed runs": 0, "overlaps": 0, "leases": 90, "holders lost": 0, "holders": 24}
    clean |= {"shortest pause": 3_000_000, "longest pause": 3_000_000, "split votes": 0}
    ours = {
        "SET NX PX": clean | {"runs": 0, "failed runs": 2},
        "redislock": clean | {"failed runs": 1, "split votes": 2},
        "redislock, replicas 2": clean | {"overlaps": 1, "holders lost": 6, "longest pause": 9_000_000},
    }

    results["events"]["figures"] = {"Sentinel: a crash": ours}
    results["failovers"]["figures"] = {"Sentinel: a crash": {"Redisson RLock": ours["SET NX PX"]}}
    page = page_of(results, tmp_path)

    assert "| **redislock, `replicas 2`** | 1/90 |" in page
    assert "| Redisson `RLock` | all runs failed |" in page
    assert "| redislock | 0/90 (failed runs: 1) |" in page

    cells = "all runs failed | 3 s (split votes: 2) (failed runs: 1) | 3 to 9 s, 25 % lost, **overlaps**"
    assert f"| Sentinel | a crash | {cells} |" in (tmp_path / "guarantees.md").read_text()


def test_a_later_run_names_only_its_tables_and_its_other_versions(results: Any, tmp_path: Path) -> None:
    results["etcd"]["machine"]["date"] = "2999-01-01"
    results["etcd"]["versions"]["etcd"] = "99.0"

    (row,) = (line for line in page_of(results, tmp_path).splitlines() if "2999-01-01" in line)

    assert row.startswith("| `etcd` |")
    assert row.endswith("| etcd 99.0 |")


def test_a_missing_table_leaves_the_other_sections(results: Any, tmp_path: Path) -> None:
    del results["etcd"]
    page = page_of(results, tmp_path)

    assert "| not measured |\n|---|\n| `etcd` |" in page
    assert "| Lua, with fencing tokens |" in page
