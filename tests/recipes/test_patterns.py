"""The programs of docs/patterns.md do what the page says."""

import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing

import pytest
import redis
import redislock

from kit.paths import ROOT
from kit.server import Server
from kit.waiting import until

LEADER, SEMAPHORE, FENCING = re.findall(r"```python\n(.*?)```", (ROOT / "docs/patterns.md").read_text(), re.DOTALL)


@pytest.fixture
def client() -> Iterator[redislock.Redis]:
    with Server() as server, redislock.Redis(port=server.port) as client:
        yield client


def test_a_leader_stops_when_it_has_lost_the_lock(client: redislock.Redis) -> None:
    def lose_the_lock() -> None:
        assert client.execute_command("LOCK.BREAK", "leader") == 1
        until(lambda: names["lock"].lost)

    names = {"client": client, "do_one_step": lose_the_lock}

    with pytest.raises(redis.exceptions.LockNotOwnedError):
        exec(LEADER, names)


def test_a_semaphore_leaves_the_other_permits(client: redislock.Redis) -> None:
    granted: dict[int, bool] = {}

    def ask_for_more() -> None:
        for permits in (5, 4):
            granted[permits] = client.lock("gigabytes", timeout=60, limit=10, permits=permits).acquire(blocking=False)

    exec(SEMAPHORE, {"client": client, "do_one_step": ask_for_more})

    assert granted == {5: False, 4: True}


def test_fencing_refuses_a_write_after_that_of_a_later_holder(client: redislock.Redis) -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE account AS SELECT 7 AS id, 100 AS balance, 0 AS fence")
        names = {"client": client, "database": database}

        exec(FENCING, names)
        assert database.execute("SELECT balance FROM account").fetchone() == (90,)

        database.execute("UPDATE account SET fence = 2 * fence")
        with pytest.raises(RuntimeError, match="a later holder"):
            exec(FENCING, names)
