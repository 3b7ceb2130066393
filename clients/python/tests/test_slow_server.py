"""Many locks are kept with few connections, on a slow server and with distant replicas."""

import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Any

import pytest
import redis.asyncio
from conftest import Front, one_of_each
from kit.group import ServerGroup
from kit.paths import VERSIONS, is_redis_6
from kit.resp import Connection
from kit.waiting import until
from servers import Server, end_first_quarantine

import redislock
from redislock._holding import pipelines

# In seconds. A pace is half a second.
TTL = 15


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


def take_locks(front: Front, port: int, count: int) -> list[Any]:
    client = front.client(port)
    locks = [redislock.Lock(client, f"key:{number}", ttl=TTL) for number in range(count)]

    for lock in locks:
        assert front.do(lock.acquire(blocking_timeout=60))
    return locks


def is_renewed_or_lost(lock: Any, since: float) -> bool:
    return lock.lost or lock.local.lease.ends > since


@one_of_each
def test_a_slow_server_costs_no_lock_and_few_connections(front: Front) -> None:
    with Server(config="" if is_redis_6(VERSIONS[0]) else "enable-debug-command yes") as server:
        locks = take_locks(front, server.port, 1500)
        last_end = locks[-1].local.lease.ends
        connections = server.admin.info("stats")["total_connections_received"]

        with slowed(server, 0.1):
            front.until(lambda: front.sleep(0.3) or all(is_renewed_or_lost(lock, last_end) for lock in locks))

        assert not any(lock.lost for lock in locks)
        assert server.admin.info("stats")["total_connections_received"] - connections < 40

        for lock in locks:
            front.do(lock.release())


@pytest.mark.parametrize("front", [redis.asyncio.Redis], ids=["redis"], indirect=True)
def test_distant_replicas_get_further_connections_up_to_a_limit(front: Front, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each renewal blocks its connection, so one pipeline would need 30 seconds. The event loop stands still."""
    monkeypatch.setattr(pipelines, "MOST_CONNECTIONS", 14)
    monkeypatch.setattr(pipelines, "MOST_WITH_FURTHER", 10)

    with ExitStack() as running:
        group = ServerGroup(
            running, settings=["replicas", 1, "quarantine-time", TTL * 1000], replica_count=1, has_proxy=True
        )
        end_first_quarantine(group.primary)
        locks = take_locks(front, group.primary.port, 600)
        last_end = locks[-1].local.lease.ends
        clients = []

        def is_decided() -> bool:
            clients.append(int(group.primary.info()["connected_clients"]))
            return all(is_renewed_or_lost(lock, last_end) for lock in locks)

        group.network.delay = 0.05
        until(is_decided, pause=0.2)
        group.network.delay = 0

        assert not any(lock.lost for lock in locks)
        assert max(clients) <= 14 + 4, "the others are those of the client and of this test"

        for lock in locks:
            front.do(lock.release())
