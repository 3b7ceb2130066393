"""The scenes' rivals must report a second holder, and must not take a lease that has ended for one."""

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest
import redislock
from installation import Installation
from judge import TEN_MINUTES, Rivals

from kit.server import Server
from kit.waiting import until

FIXED = "fixed"
HELD = "held"


@pytest.fixture
def server() -> Iterator[Server]:
    with Server() as server:
        server.call("LOCK.ACQUIRE", FIXED, "anna", TEN_MINUTES)
        yield server


@pytest.fixture
def lock(server: Server) -> Iterator[Any]:
    """An acquired lock. It is not renewed, so it does not notice a DEL."""
    with redislock.Redis(port=server.port) as client:
        lock = client.lock(HELD, timeout=TEN_MINUTES / 1000, thread_local=False)
        assert lock.acquire()
        yield lock


@pytest.fixture
def rivals(server: Server, lock: Any) -> Rivals:
    """Rivals that ask one real server in place of a cluster's pods, and have been refused both keys."""
    site = SimpleNamespace(
        servers=[SimpleNamespace(name="locks-0")],
        cluster=SimpleNamespace(pods={"locks-0": server}),
        ask=Server.call,
    )

    rivals = Rivals(cast(Installation, site), FIXED, {HELD: lock})
    until(lambda: rivals.refusals >= 2, "both keys are refused")
    return rivals


def faults_after_a_grant(server: Server, rivals: Rivals, last_token: str) -> set[str]:
    until(lambda: server.info()["lock_last_fence"] != last_token, "a rival gets the lock", pause=0.1)
    rivals.finish()

    return rivals.faults


@pytest.mark.parametrize("key", [FIXED, HELD])
def test_a_grant_after_a_del_is_a_second_holder(server: Server, rivals: Rivals, key: str) -> None:
    last_token = server.info()["lock_last_fence"]
    server.call("DEL", key)

    assert faults_after_a_grant(server, rivals, last_token) == {f"locks-0 has granted {key} to a second holder"}


def test_a_grant_after_the_end_of_the_lease_is_no_second_holder(server: Server, lock: Any, rivals: Rivals) -> None:
    last_token = server.info()["lock_last_fence"]
    lock.extend(1, replace_ttl=True)

    assert faults_after_a_grant(server, rivals, last_token) == set()
    assert lock.lost
