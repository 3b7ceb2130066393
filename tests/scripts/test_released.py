"""The judge of `make released` accepts only the listed failures, and only complete runs."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

SOURCES = Path(__file__).parents[1] / "released"

# In each of these reports, TestA passes and TestB fails. The last line completes it.
REPORTS = {
    "a.xml": '<testsuite><testcase name="TestA"/><testcase name="TestB"><failure/></testcase>\n</testsuite>',
    "a.tap": "# Subtest: all\n    ok 1 - TestA\n    not ok 2 - TestB\nnot ok 1 - all\n1..1",
    "a.go-test": "TestA\nTestB\nTestC\n--- PASS: TestA (0s)\n--- FAIL: TestB (0s)\n--- PASS: TestC (0s)",
    "a.cargo-test": "TestC: test\ntest TestA ... ok\ntest TestB ... FAILED\ntest TestC ... ok",
}


def complaints(folder: Path, name: str, report: str, *listed: str, release: str = "0.6.0") -> str:
    shutil.copytree(SOURCES, folder, dirs_exist_ok=True)
    entry = f"release = '0.6.0', reason = 'corrected', tests = {list(listed)}"
    (folder / "expected.toml").write_text(f"package = [{{ {entry} }}]")
    (folder / "run").mkdir(exist_ok=True)
    (folder / "run" / name).write_text(report)

    command = [sys.executable, folder / "judge.py", "package", folder / "run", release]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    return result.stdout + result.stderr if result.returncode else ""


@pytest.mark.parametrize(("name", "report"), REPORTS.items(), ids=list(REPORTS))
def test_the_list_must_match_a_complete_run(tmp_path: Path, name: str, report: str) -> None:
    assert not complaints(tmp_path, name, report, "*TestB")

    assert "is not listed" in complaints(tmp_path, name, report)
    assert "is listed, but passes" in complaints(tmp_path, name, report, "*TestA", "*TestB")
    assert "is listed, but did not run" in complaints(tmp_path, name, report, "*TestB", "*TestZ")
    assert f"tests of {name} did not run" in complaints(tmp_path, name, report.rpartition("\n")[0], "*TestB")


def test_no_whole_file_is_excused(tmp_path: Path) -> None:
    assert "no test of the file" in complaints(tmp_path, "a.tap", "not ok 1 - TestB\n1..1", "*TestB")


def test_an_entry_of_another_release_excuses_nothing(tmp_path: Path) -> None:
    assert not complaints(tmp_path, "a.xml", REPORTS["a.xml"], "*TestB", release="0.6.0")
    assert "is not listed" in complaints(tmp_path, "a.xml", REPORTS["a.xml"], "*TestB", release="0.7.0")
