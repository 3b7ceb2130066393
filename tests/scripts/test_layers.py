"""The layer check keeps the CLI's subcommands apart."""

import shutil
import subprocess
from pathlib import Path

import pytest

from kit.paths import ROOT


def check_with(copy: Path, file: str, line: str) -> subprocess.CompletedProcess[str]:
    """Runs the check on a copy of the source, in which a file of the CLI begins with this line."""
    for folder in ["scripts", "src", "crates/core/src", "clients/cli/src"]:
        shutil.copytree(ROOT / folder, copy / folder)
    shutil.copy(ROOT / "ARCHITECTURE.md", copy)

    source = copy / "clients/cli/src" / file
    source.write_text(f"{line}\n{source.read_text()}")

    return subprocess.run([copy / "scripts/layers.py"], capture_output=True, text=True, timeout=300)


@pytest.mark.parametrize(
    ("file", "line"),
    [
        ("top/view.rs", "use crate::inspect::glob;"),
        ("detached/mod.rs", "use crate::{exec::tree, query};"),
        ("doctor/mod.rs", "use super::top;"),
        ("query/peers.rs", "use crate::exec::process::Process;"),
    ],
)
def test_only_main_imports_a_subcommand(tmp_path: Path, file: str, line: str) -> None:
    result = check_with(tmp_path, file, line)

    assert result.returncode == 1
    assert f"clients/cli/src/{file} imports" in result.stderr


def test_a_subcommand_imports_shared_code(tmp_path: Path) -> None:
    result = check_with(tmp_path, "exec/job.rs", "use crate::query::peers;")

    assert result.returncode == 0, result.stderr
