"""The application code of the README and the tutorial runs as it stands there."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
import redis
from conftest import output, port_of, start

from kit.paths import MODULE, ROOT, TOOL
from kit.server import Server

READMES = ["README.md", "README.zh-CN.md"]


def run_example(page: str, client: redis.Redis) -> str:
    """Runs the page's only Python program on this client's server, and returns what it printed."""
    [code] = re.findall(r"```python\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    assert "Redis()" in code
    code = code.replace("Redis()", f"Redis(port={port_of(client)})")

    return output(start([sys.executable, "-c", code], client))


@pytest.mark.parametrize("readme", READMES)
def test_the_first_example_takes_and_releases_a_lock(readme: str, mixed_first: redis.Redis) -> None:
    # A reader's server may have the order itself.
    mixed_first.set("order:42", "paid")

    printed = run_example(readme, mixed_first)

    assert printed.split()[-1] == str(mixed_first.info("lock")["lock_last_fence"])
    assert not mixed_first.exists("lock:order:42")


@pytest.mark.parametrize("readme", READMES)
def test_the_first_60_lines_load_the_module_into_a_server(readme: str, tmp_path: Path) -> None:
    lines = (ROOT / readme).read_text().splitlines()[:60]
    [install] = [line.removeprefix("sudo ") for line in lines if line.startswith("sudo install")]
    [config] = [line for line in lines if line.startswith("loadmodule")]

    # This folder stands for the checkout, and for the root of the server's machine.
    (tmp_path / "target/release").mkdir(parents=True)
    (tmp_path / "target/release/libredislock.so").symlink_to(MODULE)
    subprocess.run(install.replace(" /usr/", " usr/").split(), cwd=tmp_path, check=True)

    with Server(config=config.replace(" /usr/", f" {tmp_path}/usr/"), module=None) as server:
        assert server.call("LOCK.ACQUIRE", "lock:order:7", "anna", 30_000) > 0


@pytest.mark.parametrize("readme", READMES)
def test_the_cli_runs_a_script_under_the_lock(readme: str, mixed_first: redis.Redis, tmp_path: Path) -> None:
    [line] = re.findall(r"^redislock (exec .*)", (ROOT / readme).read_text(), re.MULTILINE)
    script = tmp_path / "backup.sh"
    script.write_text(f"#!/bin/sh\n{TOOL} info lock:backup\n")
    script.chmod(0o700)

    printed = output(start([TOOL, *line.split()], mixed_first, cwd=tmp_path))

    assert "held by" in printed
    assert not mixed_first.exists("lock:backup")


@pytest.mark.parametrize(
    ("page", "stock", "answers"),
    [
        ("docs/tutorial.md", "tutorial:lamps", {"the lamp is yours", "sold out"}),
        ("docs/tutorial.zh-CN.md", "tutorial:stock", {"购买成功", "已售罄"}),
    ],
)
def test_the_shop_sells_its_last_item_once(page: str, stock: str, answers: set[str], mixed_first: redis.Redis) -> None:
    printed = run_example(page, mixed_first)

    assert {line.partition(": ")[2] for line in printed.splitlines()} == answers
    assert mixed_first.get(stock) == "0"
