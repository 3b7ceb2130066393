"""What the first commands do on a machine that lacks something. Its PATH has only the programs of a test."""

import json
import os
import pty
import shutil
import subprocess
from pathlib import Path

import pytest

from kit.paths import ROOT, server_program

BASICS = "bash cut dirname echo env grep ln mkdir paste realpath rm sed setpriv sort xargs"


class Machine:
    """A folder of programs. Its installers only write down how they were called."""

    def __init__(self, folder: Path, system: str = "Linux") -> None:
        self.folder = folder
        self.calls = folder / "calls"
        self.calls.touch()
        self.environment = {"PATH": str(folder), "REDISLOCK_SERVERS_DIR": str(folder / "servers")}

        for name in BASICS.split():
            (folder / name).symlink_to(shutil.which(name) or name)

        self.add("uname", f"echo {system}")
        self.add("id", "echo 1000")
        self.add("cargo", "")
        self.add("rustc", "echo rustc 99.0.0")
        self.add("apt-get", "")
        for installer in ("sudo", "brew"):
            self.add(installer, f'echo "$*" >>"{self.calls}"')

    def add(self, name: str, script: str) -> None:
        program = self.folder / name
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)

    def run(self, script: str, *arguments: str, typed: str | None = None) -> subprocess.CompletedProcess[str]:
        """Runs a script, at a terminal if something is typed."""
        keyboard, terminal = pty.openpty()

        try:
            os.write(keyboard, (typed or "").encode())
            source = subprocess.DEVNULL if typed is None else terminal
            command = [ROOT / "scripts" / script, *arguments]
            return subprocess.run(
                command, stdin=source, env=self.environment, capture_output=True, text=True, timeout=300
            )
        finally:
            os.close(keyboard)
            os.close(terminal)


@pytest.mark.parametrize(("system", "command"), [("Linux", "sudo apt-get install"), ("Darwin", "brew install redis")])
@pytest.mark.parametrize(("typed", "installs"), [("y\n", True), ("n\n", False), ("\n", False), (None, True)])
def test_the_setup_asks_at_a_terminal(
    tmp_path: Path, system: str, command: str, typed: str | None, installs: bool
) -> None:
    machine = Machine(tmp_path, system)

    setup = machine.run("setup.sh", "server", typed=typed)

    assert command in setup.stderr
    assert (setup.returncode == 0) == installs
    assert bool(machine.calls.read_text()) == installs


def test_make_test_needs_no_other_language(tmp_path: Path) -> None:
    machine = Machine(tmp_path)

    assert machine.run("setup.sh", "test").returncode == 0
    assert machine.calls.read_text().endswith("--no-install-recommends redis-tools procps openssl\n")


@pytest.mark.parametrize(
    ("goal", "wanted"),
    [
        ("bench TABLES=server", set()),
        ("python", set()),
        ("clients LANGUAGES=go", set()),
        ("script-tests", set()),
        ("lint-languages", {"php-cli"}),
        ("containers", {"buildah"}),
        ("platforms", {"qemu-user"}),
        ("test-all PARTS=builds", set()),
        ("test-all", {"php-cli", "buildah"}),
    ],
)
def test_a_target_installs_only_what_it_needs(tmp_path: Path, goal: str, wanted: set[str]) -> None:
    machine = Machine(tmp_path)
    make = [shutil.which("make") or "make", "--old-file=debug", "--old-file=servers", *goal.split()]

    # The installers do nothing, so the setup then stops at the missing Python or Go.
    subprocess.run(make, cwd=ROOT, env=machine.environment, stdin=subprocess.DEVNULL, capture_output=True, timeout=300)
    installed = set(machine.calls.read_text().split())

    assert "python3-venv" in installed
    assert installed & {"php-cli", "buildah", "qemu-user", "valgrind"} == wanted


@pytest.mark.parametrize("name", ["redis-server", "valkey-server"])
def test_a_server_on_the_path_is_used_if_none_can_be_fetched(tmp_path: Path, name: str) -> None:
    machine = Machine(tmp_path)
    assert "there is no server" in machine.run("servers.sh").stderr

    machine.add(name, "echo Redis server v=6.0.16 sha=0")
    assert "needs 6.2.2" in machine.run("servers.sh").stderr

    (tmp_path / name).unlink()
    (tmp_path / name).symlink_to(server_program("default"))
    chosen = machine.run("servers.sh").stdout.strip()

    assert (tmp_path / "servers" / chosen / "redis-server").samefile(server_program("default"))


@pytest.mark.parametrize("has_failing_download", [False, True])
def test_in_ci_only_the_matrix_needs_a_download(tmp_path: Path, has_failing_download: bool) -> None:
    machine = Machine(tmp_path)
    machine.environment["CI"] = "true"
    machine.add("redis-server", "echo Redis server v=7.0.15 sha=0")
    if has_failing_download:
        machine.add("micromamba", "exit 1")

    usual = machine.run("servers.sh")
    assert (usual.returncode, usual.stdout) == (0, "given\n")
    assert "the tests use the installed server" in usual.stderr

    matrix = machine.run("servers.sh", "all")
    assert matrix.returncode != 0
    assert "from conda-forge" in matrix.stderr.splitlines()[-1]


def test_only_cargo_prefers_the_installed_server(tmp_path: Path) -> None:
    machine = Machine(tmp_path)
    machine.add("redis-server", "echo Redis server v=7.0.15 sha=0")

    rows = (ROOT / "scripts/servers.txt").read_text().splitlines()
    name, version = next(row for row in rows if not row.startswith("#")).split()[:2]
    machine.add("listed", f"echo Redis server v={version} sha=0")
    machine.add("micromamba", f"mkdir -p files/bin; ln -s {tmp_path}/listed files/bin/redis-server")

    assert machine.run("servers.sh", "installed").stdout == "given\n"
    assert machine.run("servers.sh").stdout == f"{name}\n"

    (tmp_path / "redis-server").unlink()
    assert machine.run("servers.sh", "installed").stdout == f"{name}\n"
    assert machine.calls.read_text() == ""


def test_cargo_test_finds_the_installed_server_or_each_test_says_what_to_do(tmp_path: Path) -> None:
    build = ["cargo", "test", "--workspace", "--test=kit", "--no-run", "--message-format=json"]
    messages = subprocess.run(build, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout.splitlines()
    artifacts = [json.loads(message) for message in messages]
    program = next(artifact["executable"] for artifact in artifacts if artifact.get("target", {}).get("name") == "kit")

    machine = Machine(tmp_path)
    command = [program, "starts_and_answers", "says_why_it_does_not_start"]

    without = subprocess.run(command, env=machine.environment, capture_output=True, text=True, timeout=300)
    assert without.stdout.count("there is no server: install Redis") == 2, without.stdout

    (tmp_path / "redis-server").symlink_to(server_program("default"))
    installed = subprocess.run(command, env=machine.environment, capture_output=True, text=True, timeout=300)
    assert "2 passed; 0 failed" in installed.stdout, installed.stdout
