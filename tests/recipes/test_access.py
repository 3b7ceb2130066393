"""The two teams of docs/access.md."""

import re
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest
import redis
import redislock

from kit.paths import ROOT, VERSIONS
from kit.resp import Connection
from kit.server import Server
from kit.waiting import until

[USERS] = re.findall(r"```text\n# Two teams\n(.*?)```", (ROOT / "docs/access.md").read_text(), re.DOTALL)
LONG = 600_000


@pytest.fixture(params=VERSIONS)
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    """A server with both teams, and with room for one waiter."""
    with Server(request.param, config=USERS, settings=["max-waiters", 1]) as server:
        yield server


def log_in(server: Server, team: str) -> redislock.Redis:
    return redislock.Redis(port=server.port, username=team, password=f"{team}-password")


@pytest.mark.parametrize(("team", "other_team"), [("billing", "shipping"), ("shipping", "billing")])
def test_a_team_can_use_only_its_own_locks(server: Server, team: str, other_team: str) -> None:
    key = f"{team}:lock:invoice:7"

    with log_in(server, team) as client, log_in(server, other_team) as other, client.lock(key) as lock:
        owner = lock.local.token
        refused = [
            ("LOCK.ACQUIRE", key, "other", LONG),
            ("LOCK.RELEASE", key, owner),
            ("LOCK.INFO", key),
            ("LOCK.BUSY",),
            ("LOCK.LOG",),
        ]

        for command in refused:
            with pytest.raises(redis.exceptions.NoPermissionError):
                other.execute_command(*command)

        assert len(lock.holders()) == 1

    assert server.call("EXISTS", key) == 0


def test_one_team_can_fill_the_queues_of_both(server: Server) -> None:
    with ExitStack() as stack:
        shipping = stack.enter_context(log_in(server, "shipping"))
        short_wait = ("LOCK.ACQUIRE", "shipping:1", "waiter", LONG, "WAIT", 1)

        shipping.execute_command("LOCK.ACQUIRE", "shipping:1", "holder", LONG)
        assert shipping.execute_command(*short_wait) is None

        billing = stack.enter_context(closing(Connection(server.port)))
        billing.call("AUTH", "billing", "billing-password")
        billing.call("LOCK.ACQUIRE", "billing:1", "holder", LONG)
        billing.send("LOCK.ACQUIRE", "billing:1", "waiter", LONG, "WAIT", 0)
        until(lambda: server.info()["lock_waiters"] == "1", "billing waits")

        with pytest.raises(redis.ResponseError, match="QUEUEFULL"):
            shipping.execute_command(*short_wait)
        assert shipping.execute_command("LOCK.ACQUIRE", "shipping:free", "holder", LONG, "WAIT", 1) > 0
