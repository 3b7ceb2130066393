"""The commands of docs/redlock.md that find and free a lock."""

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from kit.paths import ROOT, TOOL
from kit.server import Server

PAGE = (ROOT / "docs/redlock.md").read_text()
KEY = "lock:backup"
LONG = 600_000


@pytest.fixture
def nodes() -> Iterator[list[Server]]:
    with ExitStack() as running:
        yield [running.enter_context(Server()) for _ in range(3)]


def run_block(title: str, nodes: list[Server], **variables: str) -> str:
    """Runs the page's block that begins with this comment, and returns what it has printed."""
    [block] = re.findall(f"```sh\n# {title}\n(.*?)```", PAGE, re.DOTALL)

    path = f"{TOOL.parent}:{os.environ['PATH']}"
    urls = " ".join(node.url for node in nodes)
    environment = os.environ | {"PATH": path, "REDISLOCK_NODES": urls, "KEY": KEY} | variables

    return subprocess.run(["sh", "-c", block], env=environment, text=True, capture_output=True, check=False).stdout


def acquire(nodes: list[Server], owner: str) -> list[int]:
    """Each node's token. They differ, as for a holder that has not asked for its token."""
    return [node.call("LOCK.ACQUIRE", KEY, owner, LONG) for node in nodes]


@pytest.mark.parametrize("chosen", range(3))
def test_a_lock_is_found_and_freed_with_the_token_of_any_node(nodes: list[Server], chosen: int) -> None:
    tokens = acquire(nodes, "anna")

    shown = run_block("Find a lock", nodes)
    assert KEY in shown
    assert shown.count("held by anna") == len(nodes)
    assert all(str(token) in shown for token in tokens)

    run_block("Free a lock", nodes, OWNER="anna", TOKEN=str(tokens[chosen]))

    assert [node.call("EXISTS", KEY) for node in nodes] == [0, 0, 0]


def test_the_token_of_an_earlier_lease_frees_nothing(nodes: list[Server]) -> None:
    earlier_tokens = acquire(nodes, "anna")
    for node in nodes:
        node.call("LOCK.RELEASE", KEY, "anna")
    acquire(nodes, "anna")

    run_block("Free a lock", nodes, OWNER="anna", TOKEN=str(earlier_tokens[0]))

    assert [node.call("EXISTS", KEY) for node in nodes] == [1, 1, 1]
