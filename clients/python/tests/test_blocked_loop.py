"""A thread renews the locks of an event loop that stands still, and no lock that should expire."""

import asyncio
import gc
import os
import threading
import time
import warnings
import weakref
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import redis.asyncio
import valkey.asyncio
from conftest import Front
from kit.paths import VERSIONS
from kit.ports import reserved_port
from kit.proxy import Proxy
from kit.waiting import until
from servers import Server, make_certificate

import redislock
from redislock.testing import InMemoryLocks

KEY = "orders:42"
# In seconds.
TTL = 4

asyncio_clients = pytest.mark.parametrize(
    "front", [redis.asyncio.Redis, valkey.asyncio.Valkey], ids=["redis", "valkey"], indirect=True
)
one_client = pytest.mark.parametrize("front", [redis.asyncio.Redis], ids=["redis"], indirect=True)


def outlast_the_lease(lock: Any) -> None:
    """Blocks the caller's event loop, if it has one."""
    time.sleep(TTL + 0.5)
    assert not lock.lost


def blocking(call: Callable[[], object]) -> Callable[[], Awaitable[None]]:
    async def coroutine() -> None:
        call()

    return coroutine


def stand_ins() -> set[threading.Thread]:
    return {thread for thread in threading.enumerate() if thread.name.startswith("redislock-stand-in")}


@asyncio_clients
@pytest.mark.parametrize(
    "options", [{}, {"session": True}, {"name": [KEY, "orders:43"]}, {"limit": 1}, {"reentrant": True}], ids=str
)
def test_no_rival_enters_during_a_blocking_call(front: Front, one_server: Server, options: dict[str, Any]) -> None:
    lock = front.lock(one_server.port, ttl=TTL, **options)

    def work() -> None:
        outlast_the_lease(lock)
        assert one_server.call("LOCK.ACQUIRE", KEY, "rival", 1000) is None

    front.do(front.inside(lock, work))
    assert one_server.admin.dbsize() == 0


@one_client
def test_a_lock_with_its_own_token_in_a_selected_database_is_renewed(front: Front, one_server: Server) -> None:
    client = front.client(one_server.port, single_connection_client=True)
    front.do(client.select(1))
    lock = redislock.Lock(client, KEY, ttl=TTL)
    assert front.do(lock.acquire(token="job-7"))

    front.do(blocking(partial(outlast_the_lease, lock))())
    front.do(lock.release())


@one_client
def test_the_fake_renews_in_the_same_way(front: Front, one_server: Server) -> None:
    with InMemoryLocks():
        lock = front.lock(one_server.port, ttl=TTL)
        front.do(front.inside(lock, partial(outlast_the_lease, lock)))


@asyncio_clients
def test_the_thread_connects_with_tls_and_the_clients_login(front: Front, tmp_path: Path) -> None:
    files, tls = make_certificate(tmp_path)

    with reserved_port() as port, Server(VERSIONS[0], "--tls-port", port, *files, "--requirepass", "secret"):
        client = front.client(port, password="secret", db=3, ssl=True, **tls)
        lock = redislock.Lock(client, KEY, ttl=TTL)

        front.do(front.inside(lock, partial(outlast_the_lease, lock)))
        front.do(client.aclose())


@asyncio_clients
def test_the_thread_follows_a_failover_by_sentinel(front: Front) -> None:
    with Server(VERSIONS[0]) as old, Server(VERSIONS[0], "--replicaof", old.host, old.port) as new:
        until(lambda: old.admin.info("replication").get("slave0", {}).get("state") == "online")

        with Server(VERSIONS[0], is_sentinel=True, config=f"sentinel monitor orders {old.host} {old.port} 1") as watch:
            until(lambda: [it for it in watch.admin.sentinel_slaves("orders") if it["master-link-status"] == "ok"])
            manager = front.library.Sentinel([(watch.host, watch.port)])
            front.adopt(manager.sentinels[0])
            lock = redislock.Lock(front.adopt(manager.master_for("orders")), KEY, ttl=3 * TTL)

            def fail_over() -> None:
                until(new.admin.dbsize)
                watch.call("SENTINEL", "FAILOVER", "orders")
                # The promotion closes the connections to the new primary, so ask the sentinel.
                until(lambda: int(watch.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "orders")[1]) == new.port)
                old.kill()

                new.admin.config_resetstat()
                until(lambda: lock.lost or new.calls("lock.renew"))
                assert not lock.lost

            front.do(front.inside(lock, fail_over))
            assert not new.holders(KEY)


@pytest.mark.parametrize("front", [redis.asyncio.RedisCluster], ids=["redis"], indirect=True)
def test_the_thread_follows_a_failover_in_a_cluster(front: Front, cluster: tuple[Server, Server]) -> None:
    old, new = cluster
    old.admin.config_set("repl-ping-replica-period", 1)
    new.call("CLUSTER", "REPLICATE", old.call("CLUSTER", "MYID"))
    until(lambda: str(new.port) in str(old.call("CLUSTER", "SLOTS")))
    lock = redislock.Lock(front.client(old.port, host=old.host), KEY, ttl=3 * TTL)

    def fail_over() -> None:
        until(new.admin.dbsize)
        old.kill()
        new.call("CLUSTER", "FAILOVER", "TAKEOVER")

        until(lambda: lock.lost or new.calls("lock.renew"))
        assert not lock.lost

    front.do(front.inside(lock, fail_over))
    assert not new.holders(KEY)


@one_client
def test_a_lock_that_outlives_run_until_complete_is_renewed(front: Front, one_server: Server) -> None:
    lock = front.enter(front.lock(one_server.port, ttl=TTL))

    outlast_the_lease(lock)
    front.leave(lock)


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_held_lock_keeps_a_loop_that_the_program_has_dropped(one_server: Server) -> None:
    client = redislock.asyncio.Redis(port=one_server.port)
    lock = client.lock(KEY, ttl=TTL)

    async def use(call: Callable[[], Awaitable[object]]) -> None:
        await call()
        await client.aclose()

    asyncio.new_event_loop().run_until_complete(use(lock.acquire))
    # After its use in another loop, the client does not refer to the first one.
    asyncio.run(use(lock.locked))
    gc.collect()

    outlast_the_lease(lock)
    asyncio.run(use(lock.release))


@one_client
def test_the_lock_of_a_task_that_is_left_in_a_stopped_loop_expires(front: Front, one_server: Server) -> None:
    lock = front.lock(one_server.port, ttl=TTL)
    front.start(partial(front.inside, lock, asyncio.Event().wait))
    front.until(lambda: lock.local.token)

    until(lambda: not one_server.holders(KEY))


def test_a_lock_expires_and_the_thread_ends_after_its_loop(one_server: Server) -> None:
    until(lambda: not stand_ins())

    async def main() -> Any:
        async with redislock.asyncio.Redis(port=one_server.port) as client:
            lock = client.lock(KEY, ttl=TTL)
            assert await lock.acquire()
            assert len(stand_ins()) == 1
            return lock

    lock = asyncio.run(main())

    until(lambda: not one_server.holders(KEY))
    assert lock.lost
    assert not stand_ins()


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("closes", [True, False], ids=["closed", "dropped"])
def test_a_loop_for_each_call_leaves_no_threads_or_descriptors(one_server: Server, closes: bool) -> None:
    async def call() -> None:
        async with redislock.asyncio.Redis(port=one_server.port) as client, client.lock(KEY):
            pass

    until(lambda: not stand_ins())
    gc.collect()
    descriptors = len(os.listdir("/dev/fd"))
    loops: weakref.WeakSet[asyncio.AbstractEventLoop] = weakref.WeakSet()

    for _ in range(50):
        loop = asyncio.new_event_loop()
        loops.add(loop)
        loop.run_until_complete(call())
        if closes:
            loop.close()
        del loop

    # A thread that is just ending may overlap with the next one.
    assert len(stand_ins()) <= 2
    until(lambda: not stand_ins())

    gc.collect()
    assert not loops
    assert len(os.listdir("/dev/fd")) <= descriptors


def test_a_dropped_loop_leaves_no_coroutine_that_was_never_awaited(one_server: Server) -> None:
    async def call() -> None:
        async with redislock.asyncio.Redis(port=one_server.port) as client, client.lock(KEY):
            pass

    loop = asyncio.new_event_loop()
    loop.run_until_complete(call())

    # The garbage collector takes these two steps in any order.
    with warnings.catch_warnings(record=True, action="always", category=RuntimeWarning) as caught:
        loop._redislock._end.__del__()
        loop.close()

    assert not caught


@one_client
def test_the_locks_of_a_busy_loop_share_a_thread_that_ends_after_them(front: Front, one_server: Server) -> None:
    lock = front.lock(one_server.port)
    seen: set[threading.Thread] = set()

    for _ in range(200):
        front.do(front.inside(lock, lambda: seen.update(stand_ins())))

    assert 0 < len(seen) < 20
    until(lambda: not stand_ins())

    next_lock = front.lock(one_server.port, ttl=TTL)
    front.do(front.inside(next_lock, partial(outlast_the_lease, next_lock)))


def test_loops_that_stand_still_together_all_keep_their_locks(one_server: Server) -> None:
    async def work(key: str) -> None:
        async with redislock.asyncio.Redis(port=one_server.port) as client, client.lock(key, ttl=TTL) as lock:
            gc.collect()
            outlast_the_lease(lock)

    with ThreadPoolExecutor() as pool:
        list(pool.map(asyncio.run, [work(f"orders:{number}") for number in range(3)]))


@one_client
@pytest.mark.parametrize("end", ["timeout", "dropped"])
def test_a_blocked_loop_keeps_no_lock_that_should_expire(front: Front, one_server: Server, end: str) -> None:
    options = {"timeout": TTL, "on_lost": list} if end == "timeout" else {"ttl": TTL}
    locks = [front.lock(one_server.port, **options)]
    assert front.do(locks[0].acquire())
    renewals = one_server.calls("lock.renew")

    def work() -> None:
        if end == "dropped":
            until(lambda: one_server.calls("lock.renew") > renewals)
            locks.clear()

        until(lambda: gc.collect() is None or not one_server.holders(KEY), pause=0.5)

    front.do(blocking(work)())


@one_client
def test_a_lock_that_is_broken_during_a_stall_is_lost_once_and_in_the_loop(front: Front, one_server: Server) -> None:
    told = []
    lock = front.enter(front.lock(one_server.port, ttl=TTL, on_lost=lambda: told.append(threading.current_thread())))
    one_server.call("LOCK.BREAK", KEY)

    front.do(blocking(partial(until, lambda: lock.lost))())
    assert not one_server.holders(KEY)

    front.until(lambda: told)
    front.sleep(0.2)
    assert told == [threading.current_thread()]


@one_client
def test_a_short_stall_loses_no_lock_whose_key_a_hook_has_changed(front: Front, one_server: Server) -> None:
    class Prefixing(front.kind):
        def execute_command(self, name: str, key: str, *words: object, **options: object) -> Any:
            return super().execute_command(name, f"shop:{key}", *words, **options)

    lock = redislock.Lock(front.adopt(Prefixing(port=one_server.port)), KEY, ttl=3 * TTL)
    renewals = one_server.calls("lock.renew")

    async def work() -> None:
        # The thread's renewal misses the key.
        until(lambda: one_server.calls("lock.renew") > renewals)
        await asyncio.sleep(0.2)
        assert not lock.lost

    front.do(front.inside(lock, work))


@one_client
def test_a_loop_that_runs_renews_through_its_client(front: Front, proxy: Proxy) -> None:
    lock = front.lock(proxy.port, ttl=3 * TTL)

    async def work() -> None:
        while not proxy.count(b"LOCK.RENEW"):
            await asyncio.sleep(0.05)
        await asyncio.sleep(1)

    front.do(front.inside(lock, work))
    assert len(proxy.links) == 1
