"""`make install` and `make uninstall`, as in docs/setup.md, below a temporary folder."""

import os
import re
import shlex
import stat
import subprocess
from pathlib import Path

import pytest

from kit.paths import MODULE, ROOT, TOOL, VERSIONS
from kit.server import Server


@pytest.fixture
def home(tmp_path: Path) -> Path:
    """A home folder, in which the module and the CLI under test stand for what `make release` builds."""
    (tmp_path / "libredislock.so").symlink_to(MODULE)
    (tmp_path / "redislock").symlink_to(TOOL)

    return tmp_path


def make(home: Path, *arguments: str, umask: int = 0o022) -> None:
    environment = {"PATH": os.environ["PATH"], "HOME": str(home), "BUILT": str(home)}
    subprocess.run(["make", *arguments], cwd=ROOT, env=environment, umask=umask, check=True)


def files_in(folder: Path) -> list[Path]:
    return [path for path in folder.rglob("*") if path.is_file()]


def unit_settings(file: Path) -> dict[str, str]:
    """The last value of each setting in a file for systemd."""
    return dict(re.findall(r"^(\w+)=(.*)", file.read_text(), re.MULTILINE))


@pytest.mark.parametrize("umask", [0o022, 0o027, 0o077], ids=oct)
def test_all_users_can_read_the_installation_under_any_umask(home: Path, umask: int) -> None:
    prefix = home / "prefix"
    make(home, "install", f"PREFIX={prefix}", umask=umask)

    for path in [prefix, *prefix.rglob("*")]:
        is_executable = path.is_dir() or path.suffix in (".so", ".sh") or path.parent.name == "bin"
        assert stat.S_IMODE(path.stat().st_mode) == (0o755 if is_executable else 0o644), path


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("name", ["plain", "with space", "R&D's (new)"])
def test_the_installed_configuration_files_name_the_prefix(home: Path, name: str, version: str) -> None:
    prefix = home / name
    shared = prefix / "share/redislock"
    make(home, "install", f"PREFIX={prefix}")

    with Server(version, config=(shared / "redis.conf").read_text(), module=None) as server:
        assert server.call("LOCK.ACQUIRE", "order", "anna", 30_000) > 0

    assert f"{shared}/start-wait.sh" in shlex.split(unit_settings(shared / "systemd.conf")["ExecStart"])
    for drop_in in map(unit_settings, [shared / "systemd.conf", shared / "systemd-cluster.conf"]):
        assert shlex.split(drop_in["ExecStop"]) == [f"-{shared}/stop-hook.sh"]
        assert shlex.split(drop_in["ExecPaths"]) == ["/usr/bin", f"-{shared}"]

    make(home, "uninstall", f"PREFIX={prefix}")
    assert files_in(prefix) == []


def test_a_c_program_learns_the_type_of_a_lock_from_the_installed_header(home: Path) -> None:
    prefix = home / "prefix"
    make(home, "install", f"PREFIX={prefix}")

    source = home / "print_type.c"
    source.write_text("#include <redislock.h>\n#include <stdio.h>\nint main(void) { puts(REDISLOCK_TYPE); }\n")
    subprocess.run(["cc", "-I", prefix / "include", "-o", home / "print_type", source], check=True)
    printed = subprocess.check_output([home / "print_type"], text=True)

    with Server() as server:
        server.call("LOCK.ACQUIRE", "order", "anna", 600_000)
        assert server.call("TYPE", "order") == printed.strip()


def test_destdir_may_have_a_space_and_is_not_written_into_the_files(home: Path) -> None:
    prefix = home / "prefix"
    stage = home / "staging area"
    make(home, "install", f"PREFIX={prefix}", f"DESTDIR={stage}")

    configuration = Path(f"{stage}{prefix}/share/redislock/redis.conf").read_text()
    assert f"\nloadmodule {prefix}/lib/redis/modules/libredislock.so\n" in configuration
    assert not prefix.exists()

    make(home, "uninstall", f"PREFIX={prefix}", f"DESTDIR={stage}")
    assert files_in(stage) == []


def test_a_tilde_is_the_home_folder(home: Path) -> None:
    make(home, "install", "PREFIX=~/.local")

    assert (home / ".local/bin/redislock").is_file()
