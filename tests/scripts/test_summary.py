"""What `make test` prints and what TEST selects. The real Makefile gets a small package in place of the workspace."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from kit.paths import ROOT

FILES = {
    "Cargo.toml": 'package = { name = "sample", edition = "2024" }\n',
    "src/lib.rs": "/// ```\n/// ```\npub fn documented() {}\n#[test] fn unit_passes() {}",
    "tests/other.rs": "#[test] fn other_passes() {} #[test] fn another_passes() {}",
    "tests/module.rs": """
        #[test] fn module_passes() {}
        #[test] fn another_passes() {}
        mod cluster { #[test] #[ignore] fn fails() { panic!("    an indented message") } }
        #[test] #[ignore] fn aborts() { std::process::abort() }
    """,
}


@pytest.fixture(scope="module")
def package(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("package")

    for name, text in FILES.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)

    return folder


def make(package: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    # These tests may run below a make of their own.
    inherited = ("MAKEFLAGS", "MAKELEVEL", "TEST", "SERVER", "MODULE")
    environment = {name: value for name, value in os.environ.items() if name not in inherited}

    workspace = f"WORKSPACE=--manifest-path {package}/Cargo.toml --target-dir {package}/target"
    command = ["make", "--old-file=setup", "--old-file=debug", workspace, "OTHER_TESTS=other", *arguments]
    return subprocess.run(
        command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=600
    )


def summary_of(run: subprocess.CompletedProcess[str]) -> str:
    return run.stdout.split("\n\n")[-1]


def test_a_passing_run_has_no_warning_and_no_line_for_each_test(package: Path) -> None:
    run = make(package, "test")

    assert run.returncode == 0, run.stdout
    assert summary_of(run) == "6 passed, 0 failed\n"
    assert "warning" not in run.stdout
    assert "_passes" not in run.stdout


def test_the_other_suites_run_even_if_the_module_fails(package: Path) -> None:
    run = make(package, "integration", "SKIP=--include-ignored --skip=aborts")
    results = re.findall(r"^[a-z-]+: \d+ passed, \d+ failed$", run.stdout, re.MULTILINE)

    assert run.returncode != 0
    assert results == [
        "module: 2 passed, 1 failed",
        "rust-clients: 2 passed, 0 failed",
        "rust-clients: 1 passed, 0 failed",
    ]


def test_a_failure_is_shown_with_a_command_that_repeats_it(package: Path) -> None:
    run = make(package, "test", "TEST=--ignored cluster")

    assert run.returncode != 0
    assert "    an indented message" in run.stdout
    assert summary_of(run).startswith(
        "FAILED: cluster::fails\n    run it again: make module TEST='--ignored cluster::fails'\n0 passed, 1 failed\n"
    )

    assert "FAILED: cluster::fails" in make(package, "module", "TEST=--ignored cluster::fails").stdout


@pytest.mark.parametrize(
    ("selection", "problem"), [("--ignored aborts", "SIGABRT"), ("--unknown", "FAILED outside of the tests")]
)
def test_a_program_that_lists_no_failure_still_fails(package: Path, selection: str, problem: str) -> None:
    run = make(package, "test", f"TEST={selection}")

    assert run.returncode != 0
    assert problem in summary_of(run)


@pytest.mark.parametrize(
    "goals", ["test", "module", "unit module", "module unit", "integration unit", "-j2 module unit"]
)
def test_a_selection_must_run_a_test_in_one_of_the_suites(package: Path, goals: str) -> None:
    found = make(package, *goals.split(), "TEST=module_passes")
    assert found.returncode == 0, found.stdout
    assert "module: ok module_passes" in found.stdout

    misspelled = make(package, *goals.split(), "TEST=modul_passes")
    assert misspelled.returncode != 0
    assert "no test has run" in misspelled.stdout
