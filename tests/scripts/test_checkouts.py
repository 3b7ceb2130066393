"""The first commands in checkouts that differ from ours: with `core.autocrlf=true`, or with a space in the path."""

import os
import shlex
import shutil
import signal
import subprocess
from contextlib import closing, suppress
from pathlib import Path

import pytest

from kit.paths import MODULE, ROOT, TOOL, VERSIONS, server_program
from kit.ports import free_port
from kit.resp import Connection
from kit.server import READY
from kit.waiting import until

# The user's own settings must not change what git does here.
GIT_ENVIRONMENT = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}

# Without a lock, an AOF has no byte by which git could tell that it is not text.
PLAIN_AOF = b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n"

# With a path, nothing is downloaded.
SERVER_OPTION = f"SERVER={server_program(VERSIONS[0])}"


def files_of_the_project() -> list[str]:
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()

    return [name for name in names if (ROOT / name).is_file()]


def copy_project(folder: Path) -> list[str]:
    """Copies the working tree, so that uncommitted changes are tested, too. Returns the names of its files."""
    names = files_of_the_project()

    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name)

    return names


def git(folder: Path, *arguments: str) -> None:
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.org"]
    subprocess.run(["git", *identity, *arguments], cwd=folder, env=GIT_ENVIRONMENT, check=True)


def commit_and_clone(origin: Path, autocrlf: str) -> Path:
    git(origin, "init", "--quiet")
    git(origin, "add", "--all")
    git(origin, "commit", "--quiet", "--message=test")
    git(origin.parent, "clone", "--quiet", f"--config=core.autocrlf={autocrlf}", origin.name, "clone")

    return origin.parent / "clone"


def test_a_clone_with_autocrlf_has_the_same_bytes_in_every_file(tmp_path: Path) -> None:
    origin = tmp_path / "origin"
    names = copy_project(origin)
    assert "packaging/image.sh" in names

    clone = commit_and_clone(origin, autocrlf="true")

    assert [name for name in names if (clone / name).read_bytes() != (origin / name).read_bytes()] == []


@pytest.mark.parametrize("autocrlf", ["true", "false"])
def test_a_stored_aof_that_looks_like_text_keeps_its_crlf(tmp_path: Path, autocrlf: str) -> None:
    origin = tmp_path / "origin"
    (origin / "tests/stored/new").mkdir(parents=True)
    (origin / "tests/stored/new/appendonly.aof").write_bytes(PLAIN_AOF)

    for name in files_of_the_project():
        if name.endswith(".gitattributes"):
            shutil.copy(ROOT / name, origin / name)

    clone = commit_and_clone(origin, autocrlf)

    assert (clone / "tests/stored/new/appendonly.aof").read_bytes() == PLAIN_AOF


class Checkout:
    """A copy of the project. In place of a build, its `cargo` links the module and the CLI under test."""

    def __init__(self, folder: Path, name: str) -> None:
        self.root = folder / name
        self.programs = folder / "bin"
        self.environment = {"PATH": f"{self.programs}:{os.environ['PATH']}"}

        copy_project(self.root)
        self.programs.mkdir()

        self.add("rustc", "echo rustc 99.0.0")
        for installer in ("apt-get", "micromamba", "sudo"):
            self.add(installer, "exit 1")

        self.add(
            "cargo",
            f"""echo "cargo $1 with the module $REDISLOCK_MODULE"
            mkdir -p target/release
            ln -sf {shlex.quote(str(MODULE))} target/release/libredislock.so
            ln -sf {shlex.quote(str(TOOL))} target/release/redislock""",
        )

    def add(self, name: str, script: str) -> None:
        program = self.programs / name
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)

    def make(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["make", *arguments],
            cwd=self.root,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=300,
        )


@pytest.fixture
def with_space(tmp_path: Path) -> Checkout:
    return Checkout(tmp_path, "redislock (copy 2)")


@pytest.mark.parametrize("version", VERSIONS)
def test_make_run_works_in_a_folder_with_a_space(with_space: Checkout, tmp_path: Path, version: str) -> None:
    port = free_port()
    log = tmp_path / "log"

    with log.open("w") as output:
        make = subprocess.Popen(
            ["make", "run", f"PORT={port}", f"SERVER={server_program(version)}"],
            cwd=with_space.root,
            env=with_space.environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )

    try:
        until(lambda: make.poll() is not None or READY.search(log.read_text()), "the server starts", 300)
        assert make.returncode is None, log.read_text()

        with closing(Connection(port)) as connection:
            assert connection.call("LOCK.ACQUIRE", "order", "anna", 30_000) > 0
    finally:
        with suppress(ProcessLookupError):
            os.killpg(make.pid, signal.SIGKILL)
        make.wait()


def test_make_release_and_install_work_in_a_folder_with_a_space(with_space: Checkout, tmp_path: Path) -> None:
    prefix = tmp_path / "prefix"

    result = with_space.make("release", "install", f"PREFIX={prefix}")

    assert result.returncode == 0, result.stderr
    assert (prefix / "lib/redis/modules/libredislock.so").read_bytes() == MODULE.read_bytes()


def test_make_demo_gets_the_whole_path_of_the_module(with_space: Checkout) -> None:
    result = with_space.make("demo", SERVER_OPTION)

    assert result.returncode == 0, result.stderr
    assert f"cargo run with the module {with_space.root}/target/release/libredislock.so\n" in result.stdout


@pytest.mark.parametrize("goal", ["test", "test-all", "python"])
def test_the_suites_refuse_a_folder_with_a_space_before_they_build(with_space: Checkout, goal: str) -> None:
    result = with_space.make(goal, SERVER_OPTION)

    assert result.returncode != 0
    assert result.stdout == ""
    assert "the tests can't run in a folder whose path has a space" in result.stderr


def test_make_test_runs_in_a_folder_without_a_space(tmp_path: Path) -> None:
    checkout = Checkout(tmp_path, "redislock")

    result = checkout.make("test", SERVER_OPTION)

    assert f"cargo test with the module {checkout.root}/target/debug/libredislock.so\n" in result.stdout
