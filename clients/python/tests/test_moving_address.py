"""One address leads to the primary, as with HAProxy or a Service. Open connections stay at the old one."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
import redis.asyncio
from conftest import Front, one_of_each
from kit.paths import VERSIONS
from kit.proxy import Proxy
from kit.waiting import until
from servers import Server

import redislock
from redislock._connecting.client_library import pool_arguments
from redislock._connecting.idle_connections import close_idle_connections

KEY = "orders:42"


class Pair:
    """A primary and its replica behind one address."""

    def __init__(self, old: Server, new: Server, address: Proxy):
        self.old = old
        self.new = new
        self.address = address

    def fail_over(self) -> None:
        self.old.call("FAILOVER")
        until(lambda: self.new.admin.info("replication")["role"] == "master")
        until(lambda: self.old.admin.info("replication")["master_failover_state"] == "no-failover")
        self.address.target = self.new.port


@pytest.fixture
def pair() -> Iterator[Pair]:
    with (
        Server(VERSIONS[0], "--repl-diskless-sync-delay", "0") as old,
        Server(VERSIONS[0], "--replicaof", "127.0.0.1", old.port) as new,
        Proxy(old.port) as address,
    ):
        until(lambda: old.admin.info("replication").get("slave0", {}).get("state") == "online")
        yield Pair(old, new, address)


def borrow(front: Front, pool: Any) -> Any:
    return front.do(pool.get_connection(*pool_arguments(type(pool))))


@pytest.mark.parametrize("kind", ["ConnectionPool", "BlockingConnectionPool"])
def test_readonly_closes_all_idle_connections_and_no_busy_one(front: Front, pair: Pair, kind: str) -> None:
    pool = getattr(front.library, kind)(port=pair.address.port)
    client = front.adopt(front.kind.from_pool(pool))
    lock = front.enter(redislock.Lock(client, KEY, timeout=600))

    busy, *idle = [borrow(front, pool) for _ in range(20)]
    for connection in idle:
        front.do(pool.release(connection))

    pair.fail_over()
    front.do(busy.send_command("ECHO", "still here"))

    assert front.do(lock.reacquire())
    assert pair.address.count(b"LOCK.RENEW") == 2
    assert front.do(busy.read_response()) == b"still here"
    front.do(pool.release(busy))

    # What is left there are the test's own client and the busy connection.
    front.until(lambda: len(pair.old.admin.client_list("normal")) == 2)
    front.leave(lock)
    assert not pair.new.holders(KEY)


@one_of_each
@pytest.mark.parametrize("single", [True, False], ids=["one connection", "pool"])
def test_a_holder_is_renewed_at_the_new_primary(front: Front, pair: Pair, single: bool) -> None:
    client = front.client(pair.address.port, single_connection_client=single)
    lock = front.enter(redislock.Lock(client, KEY, ttl=6))
    pair.fail_over()

    front.until(lambda: lock.lost or pair.new.calls("lock.renew") >= 2)
    assert not lock.lost
    lock.retry_for = 0
    front.leave(lock)


def test_another_error_closes_no_connection(front: Front, proxy: Proxy) -> None:
    lock = front.enter(front.lock(proxy.port, timeout=600))
    proxy.answers[b"LOCK.RENEW"] = ["{err = 'TRYAGAIN not now'}"]

    assert front.do(lock.reacquire())
    assert len(proxy.links) == 1
    front.leave(lock)


def test_a_task_that_takes_a_connection_meanwhile_keeps_it(one_server: Server) -> None:
    async def main() -> None:
        async with redis.asyncio.Redis(port=one_server.port, retry=None) as client:
            await client.ping()
            reading = asyncio.create_task(client.blpop("empty", 0.1))
            await close_idle_connections(client.connection_pool, is_async=True)

            assert await reading is None

    asyncio.run(main())
