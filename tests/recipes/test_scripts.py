"""The script of docs/commands.md writes only for the holder of its lock."""

import re
from collections.abc import Iterator
from contextlib import ExitStack, suppress

import pytest

from kit.paths import ROOT, VERSIONS
from kit.resp import ServerError
from kit.server import Server
from kit.waiting import until

[SCRIPT] = re.findall(r"```lua\n(.*?)```", (ROOT / "docs/commands.md").read_text(), re.DOTALL)


@pytest.fixture(params=[(version, replicas) for version in VERSIONS for replicas in (0, 2)], ids=str)
def primary(request: pytest.FixtureRequest) -> Iterator[Server]:
    """A primary on which anna holds `order`."""
    version, replicas = request.param
    settings = ["replicas", replicas, "quarantine-time", 1]

    def has_granted() -> bool:
        with suppress(ServerError):
            return primary.call("LOCK.REENTER", "order", "anna", 600_000, "HOLD", 1) is not None
        return False

    with ExitStack() as servers:
        primary = servers.enter_context(Server(version, settings=settings))
        for _ in range(replicas):
            servers.enter_context(Server(version, config=f"replicaof 127.0.0.1 {primary.port}", settings=settings))

        until(has_granted, "the primary grants", pause=0.1)
        yield primary


def test_the_script_makes_both_writes_for_the_holder_and_none_for_others(primary: Server) -> None:
    keys = ["order", "stock", "sold"]

    with pytest.raises(ServerError, match="NOTHELD"):
        primary.call("EVAL", SCRIPT, len(keys), *keys, "ben", "a lamp")
    assert primary.call("EXISTS", "stock", "sold") == 0

    assert primary.call("EVAL", SCRIPT, len(keys), *keys, "anna", "a lamp") == 1
    assert primary.call("GET", "stock") == "-1"
