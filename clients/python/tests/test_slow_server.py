"""Many locks are kept with few connections, on a slow server and with distant replicas.

The event loop stands still, so all renewals use private connections.
"""

import asyncio
import threading
from collections.abc import Awaitable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Any

import pytest
import redis.asyncio
from conftest import Front
from kit.group import ServerGroup
from kit.paths import VERSIONS, is_redis_6
from kit.resp import Connection
from kit.waiting import until
from servers import Server, end_first_quarantine

import redislock
from redislock._connecting import runtime_interface
from redislock._holding import pipelines

pytestmark = pytest.mark.parametrize("front", [redis.asyncio.Redis], ids=["redis"], indirect=True)


@contextmanager
def slowed(server: Server, seconds: float) -> Iterator[None]:
    """Another client sends one slow command after the other."""
    is_over = threading.Event()

    def send() -> None:
        with closing(Connection(server.port)) as connection:
            while not is_over.is_set():
                connection.call("DEBUG", "SLEEP", seconds)

    # With two clients there is no gap between the commands.
    threads = [threading.Thread(target=send) for _ in range(2)]
    for thread in threads:
        thread.start()

    try:
        yield
    finally:
        is_over.set()
        for thread in threads:
            thread.join()


async def together(calls: Iterable[Awaitable[Any]]) -> list[Any]:
    return await asyncio.gather(*calls)


def take_locks(front: Front, port: int, count: int) -> list[Any]:
    client = front.client(port)
    locks = [redislock.Lock(client, f"key:{number}") for number in range(count)]

    assert all(front.do(together(lock.acquire() for lock in locks)))
    return locks


def have_all_been_due(ends: dict[Any, float]) -> bool:
    """Whether each lock is lost, or was renewed beyond this end of its lease."""
    return all(lock.lost or lock.local.lease.ends > end for lock, end in ends.items())


def test_a_slow_server_costs_no_lock_and_few_connections(front: Front) -> None:
    with Server(config="" if is_redis_6(VERSIONS[0]) else "enable-debug-command yes") as server:
        locks = take_locks(front, server.port, 800)
        ends = {lock: lock.local.lease.ends for lock in locks}
        connections = server.admin.info("stats")["total_connections_received"]

        with slowed(server, 0.2):
            until(lambda: have_all_been_due(ends), pause=0.5)

        assert not any(lock.lost for lock in locks)
        assert server.admin.info("stats")["total_connections_received"] - connections < 18

        front.do(together(lock.release() for lock in locks))


def test_a_renewal_counts_although_a_later_reply_is_missing(
    front: Front, one_server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    send_all = runtime_interface.Connection.send_all

    async def drop_last_renewal(connection: runtime_interface.Connection, commands: list[Any]) -> None:
        await send_all(connection, commands[:-1] if commands[-1][0] == "LOCK.RENEW" else commands)

    locks = take_locks(front, one_server.port, 50)
    ends = {lock: lock.local.lease.ends for lock in locks}

    with monkeypatch.context() as patches:
        patches.setattr(runtime_interface.Connection, "send_all", drop_last_renewal)
        until(lambda: any(lock.lost or lock.local.lease.ends > end for lock, end in ends.items()), pause=0.1)

    assert not any(lock.lost for lock in locks)

    front.do(together(lock.release() for lock in locks))


def test_distant_replicas_get_further_connections_up_to_a_limit(front: Front, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each renewal blocks its connection, so a single one would be too slow."""
    monkeypatch.setattr(pipelines, "MOST_CONNECTIONS", 8)
    monkeypatch.setattr(pipelines, "MOST_WITH_FURTHER", 8)
    # Without the limit, it would then open about 20.
    monkeypatch.setattr(pipelines, "PACES_FOR_QUEUE", 1)

    with ExitStack() as running:
        group = ServerGroup(running, settings=["replicas", 1], replica_count=1, has_proxy=True)
        end_first_quarantine(group.primary)
        locks = take_locks(front, group.primary.port, 400)
        ends = {lock: lock.local.lease.ends for lock in locks}
        counts = []

        def count_renewing_connections() -> bool:
            counts.append(group.primary.call("CLIENT", "LIST").lower().count("cmd=lock.renew"))
            return have_all_been_due(ends)

        group.network.delay = 0.05
        until(count_renewing_connections, pause=0.5)
        group.network.delay = 0

        assert not any(lock.lost for lock in locks)
        assert 1 < max(counts) <= 8

        front.do(together(lock.release() for lock in locks))
