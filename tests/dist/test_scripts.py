"""Raising the version, and `make run` on macOS. They work on a copy of the source that has no git history."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from support import VERSION, output

from kit.paths import ROOT


@pytest.fixture
def source(tmp_path: Path) -> Path:
    ignored = shutil.ignore_patterns(".git", "target", "node_modules", "__pycache__", ".*_cache")
    return Path(shutil.copytree(ROOT, tmp_path / "source", ignore=ignored))


def run(*command: str | Path, folder: Path, path: str = os.environ["PATH"]) -> subprocess.CompletedProcess[str]:
    # The make that runs the tests passes its variables on, such as SERVER and MODULE.
    inherited = {"MAKEFLAGS", "MFLAGS", "SERVER", "MODULE", "TAG", "CARGO_TARGET_DIR"}
    environment = {name: value for name, value in os.environ.items() if name not in inherited}

    return subprocess.run(command, cwd=folder, env=environment | {"PATH": path}, capture_output=True, text=True)


def test_one_step_raises_the_version_everywhere(source: Path) -> None:
    assert run("make", "version", "VERSION=1.12.3", folder=source).returncode == 0

    undated = run("make", "version-check", folder=source)
    assert undated.stderr.splitlines()[:-1] == ["version: CHANGELOG.md has no heading '## 1.12.3 - YYYY-MM-DD'"]

    (source / "CHANGELOG.md").write_text("## 1.12.3 - 2030-01-31\n")
    assert run("make", "version-check", "TAG=v1.12.3", folder=source).returncode == 0
    assert "not v1.12.3" in run("make", "version-check", f"TAG=v{VERSION}", folder=source).stderr
    assert "#define REDISLOCK_VERSION 11203\n" in (source / "src/ffi/redislock.h").read_text()

    # This fails if a lock file and a manifest disagree.
    output("cargo", "tree", "--locked", "--workspace", "--depth", "0", cwd=source)


@pytest.mark.parametrize(
    "file",
    ["clients/python/pyproject.toml", "clients/node/package.json", "clients/java/spring/pom.xml", "fuzz/Cargo.lock"],
)
def test_a_package_with_another_version_is_found(source: Path, file: str) -> None:
    assert run("make", "version-check", folder=source).returncode == 0

    (source / file).write_text((source / file).read_text().replace(VERSION, "7.7.7"))
    assert f"{file} has 7.7.7, not {VERSION}" in run("make", "version-check", folder=source).stderr


@pytest.mark.parametrize("version", ["", "1.2", "v1.2.3", "1.100.0", "1.02.3", "1.2.3-beta"])
def test_a_bad_version_changes_nothing(source: Path, version: str) -> None:
    assert run("make", "version", f"VERSION={version}", folder=source).returncode != 0
    assert run("make", "version-check", f"TAG=v{VERSION}", folder=source).returncode == 0


def test_make_run_on_macos_gets_a_server_from_homebrew_and_loads_the_dylib(source: Path, tmp_path: Path) -> None:
    """Small scripts stand in for the programs of a Mac. This tests the project's scripts, and no Mac."""
    programs = tmp_path / "bin"
    programs.mkdir()

    for name in ["bash", "env", "make", "dirname", "sed", "cut", "sort", "mkdir", "cat", "cp"]:
        (programs / name).symlink_to(str(shutil.which(name)))

    for name, script in {
        "uname": "echo Darwin",
        "xcode-select": "true",
        "cargo": "true",
        "rustc": "echo rustc 1.999.0",
        "brew": f'[ "$*" = "install redis" ] && cp {programs}/bottle {programs}/redis-server',
        "bottle": 'cat "$1"',
    }.items():
        (programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (programs / name).chmod(0o755)

    result = run(programs / "make", "run", folder=source, path=str(programs))

    assert result.returncode == 0, result.stderr
    assert f'\nloadmodule "{source}/target/release/libredislock.dylib"\n' in result.stdout
