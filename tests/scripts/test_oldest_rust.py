"""`make oldest-rust` checks with the Rust that Cargo.toml names, and says so if it can't get that."""

import shutil
import subprocess
from pathlib import Path

import pytest

from kit.paths import ROOT

BASICS = "bash chmod dirname mkdir realpath sed"

# Its cargo prints the version that was asked for, and exits with STATUS.
MICROMAMBA = r"""#!/bin/sh
while [ "$1" != --prefix ]; do shift; done
prefix=$2
for package; do :; done

mkdir -p "$prefix/bin"
printf '#!/bin/sh\n' >"$prefix/bin/rustc"
printf '#!/bin/sh\necho "%s: $*"\nexit "$STATUS"\n' "$package" >"$prefix/bin/cargo"
chmod +x "$prefix/bin/rustc" "$prefix/bin/cargo"
"""


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A project with the script, and with a folder `bin` that has the only programs on the PATH."""
    (tmp_path / "Cargo.toml").write_text('rust-version = "1.77"\n')
    (tmp_path / "scripts").mkdir()
    shutil.copy(ROOT / "scripts/oldest-rust.sh", tmp_path / "scripts")

    (tmp_path / "bin").mkdir()
    for name in BASICS.split():
        (tmp_path / "bin" / name).symlink_to(shutil.which(name) or name)

    return tmp_path


def check(project: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": str(project / "bin"), **variables}
    command = [project / "scripts/oldest-rust.sh"]

    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300)


@pytest.mark.parametrize("status", [0, 101])
def test_the_result_is_that_of_the_oldest_cargo(project: Path, status: int) -> None:
    (project / "bin/micromamba").write_text(MICROMAMBA)
    (project / "bin/micromamba").chmod(0o755)

    result = check(project, STATUS=str(status))

    assert result.returncode == status, result.stderr
    assert "rust=1.77: check --locked --workspace --all-targets" in result.stdout


@pytest.mark.parametrize(("ci", "status"), [("", 0), ("true", 1)])
def test_without_micromamba_the_check_is_left_out_and_only_ci_fails(project: Path, ci: str, status: int) -> None:
    result = check(project, CI=ci)

    assert result.returncode == status
    assert "Left out: the check with Rust 1.77" in result.stderr
