"""What `make run` and `make test` do on a machine that lacks something. Its PATH has only the programs of a test."""

import os
import pty
import shutil
import subprocess
from pathlib import Path

import pytest

from kit.paths import ROOT, server_program

BASICS = ["bash", "cut", "dirname", "env", "grep", "ln", "mkdir", "paste", "realpath", "sed", "sort", "xargs", "echo"]


class Machine:
    """A folder of programs. Its installers only write down how they were called."""

    def __init__(self, folder: Path, system: str = "Linux") -> None:
        self.folder = folder
        self.calls = folder / "calls"
        self.calls.touch()

        for name in BASICS:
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
        environment = {"PATH": str(self.folder), "REDISLOCK_SERVERS_DIR": str(self.folder / "servers")}
        keyboard, terminal = pty.openpty()

        try:
            os.write(keyboard, (typed or "").encode())
            source = subprocess.DEVNULL if typed is None else terminal
            command = [ROOT / "scripts" / script, *arguments]
            return subprocess.run(command, stdin=source, env=environment, capture_output=True, text=True, timeout=300)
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
