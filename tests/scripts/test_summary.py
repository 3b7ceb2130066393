"""The end of the output of `make test`, for a real test program."""

import subprocess
from pathlib import Path

import pytest

from kit.paths import ROOT

TESTS = """
    #[test] fn passes() {}
    mod cluster { #[test] fn fails() { panic!("    an indented message") } }
    #[test] fn aborts() { std::process::abort() }
"""


@pytest.fixture(scope="module")
def package(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("package")
    (folder / "Cargo.toml").write_text('package = { name = "sample", edition = "2024" }\nlib.path = "lib.rs"\n')
    (folder / "lib.rs").write_text(TESTS)
    return folder


@pytest.mark.parametrize(
    ("words", "status", "parts"),
    [
        (["passes"], 0, ["1 passed, 0 failed"]),
        (["passes", "fails"], 1, ["FAILED: cluster::fails", "make test TEST=cluster::fails", "1 passed, 1 failed"]),
        (["aborts"], 1, ["SIGABRT", "0 passed"]),
        (["misspelled"], 1, ["no test has run", "0 passed"]),
        (["--unknown"], 1, ["FAILED outside of the tests", "0 passed"]),
    ],
)
def test_the_last_lines_say_what_happened(package: Path, words: list[str], status: int, parts: list[str]) -> None:
    command = [ROOT / "scripts/summary.sh", "cargo", "test", "--lib", "--target-dir", "target", "--", *words]

    run = subprocess.run(command, cwd=package, capture_output=True, text=True, timeout=300)

    summary = run.stdout.split("\n\n")[-1].strip().splitlines()
    assert run.returncode == status
    for line, part in zip(summary, parts, strict=True):
        assert part in line
