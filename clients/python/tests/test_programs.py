"""Shapes that programs have: leader loops, decorators, subclasses, copies and proxies."""

import asyncio
import copy
import threading
from types import SimpleNamespace

import pytest
from conftest import one_of_each
from redis.exceptions import LockNotOwnedError

import redislock


@pytest.mark.parametrize("is_noticed", [True, False])
def test_the_renewing_task_of_a_leader_goes_on_with_the_next_lease(one_server, is_noticed):
    async def renew(lock, orders, results):
        while await orders.get():
            try:
                results.put_nowait(await lock.reacquire() and not lock.lost)
            except LockNotOwnedError:
                results.put_nowait(False)

    async def main():
        async with redislock.asyncio.Redis(port=one_server.port) as client:
            lock, orders, results = client.lock("leader", timeout=60), asyncio.Queue(), asyncio.Queue()
            await lock.acquire()
            renewing = asyncio.create_task(renew(lock, orders, results))
            for _ in range(2):
                one_server.admin.execute_command("LOCK.BREAK", "leader")
                if is_noticed:
                    orders.put_nowait(True)
                    assert not await results.get()
                await lock.acquire()
                orders.put_nowait(True)
                assert await results.get()
            orders.put_nowait(False)
            await renewing

    asyncio.run(main())


def test_a_late_worker_does_not_release_the_next_workers_lease(one_server):
    async def work(lock, go):
        await go.wait()
        await lock.release()

    async def main():
        async with redislock.asyncio.Redis(port=one_server.port) as client:
            lock, go = client.lock("orders:42", timeout=60), asyncio.Event()
            await lock.acquire()
            late = asyncio.create_task(work(lock, go))
            one_server.admin.execute_command("LOCK.BREAK", "orders:42")
            await lock.acquire()
            go.set()
            with pytest.raises(LockNotOwnedError):
                await late
            await lock.release()

    asyncio.run(main())


@one_of_each
def test_a_renewed_lease_has_the_ttl_that_the_program_chose(front, one_server):
    lock = front.enter(front.lock(one_server.port, ttl=600))
    assert 500_000 < one_server.admin.pttl("orders:42") <= 600_000
    front.leave(lock)


@pytest.mark.parametrize("options", [{"ttl": 0}, {"ttl": -1}, {"ttl": float("inf")}, {"ttl": 5, "timeout": 5}], ids=str)
def test_a_ttl_that_makes_no_sense_is_refused(one_server, options):
    with pytest.raises(ValueError, match="ttl"):
        redislock.Lock(one_server.admin, "orders:42", **options)


def test_a_lock_decorates_a_function(front, one_server):
    def holders(key):
        return len(one_server.holders(key))

    async def holders_in_a_task(key):
        return holders(key)

    def generator():
        yield

    fits, does_not = (holders_in_a_task, holders) if front.is_async else (holders, holders_in_a_task)
    lock = front.lock(one_server.port, timeout=60)
    assert [front.do(lock(fits)("orders:42")) for _ in range(2)] == [1, 1]
    assert holders("orders:42") == 0
    for function in (does_not, generator):
        with pytest.raises(TypeError):
            lock(function)


@one_of_each
def test_a_decorated_function_gets_its_keyword_arguments(front, one_server):
    def ship(order, express=False):
        return order, express

    async def ship_in_a_task(order, express=False):
        return order, express

    locked = front.lock(one_server.port, timeout=60)(ship_in_a_task if front.is_async else ship)

    assert front.do(locked(42, express=True)) == (42, True)


def test_a_subclass_has_its_own_arguments_and_a_lock_can_be_copied(front, one_server):
    client = front.client(one_server.port)

    class JobLock(redislock.asyncio.Lock if front.is_async else redislock.Lock):
        def __init__(self, job):
            super().__init__(client, f"job:{job}", timeout=60)

    lock = JobLock(7)
    assert front.do(lock.acquire())
    twin = copy.copy(lock)
    front.do(twin.release())
    assert not one_server.holders("job:7")

    twin.name = "job:8"
    assert front.do(twin.acquire())
    assert one_server.admin.keys() == ["job:8"]
    assert JobLock(job=9).name == "job:9"


@pytest.mark.parametrize("make_local", [lambda: SimpleNamespace(token=None), threading.local])
def test_local_can_be_replaced(front, one_server, make_local):
    lock = front.lock(one_server.port, timeout=60)
    local = lock.local = make_local()
    front.enter(lock)
    assert lock.local is local
    assert local.token.decode() == one_server.holders("orders:42")[0]["owner"]
    assert front.do(lock.extend(1))
    assert (lock.fence > 0, lock.lost) == (True, False)
    front.leave(lock)
    assert local.token is None

    one_server.admin.execute_command("LOCK.ACQUIRE", "orders:42", "job-7", 60_000)
    local.token = "job-7"
    front.do(lock.release())
    assert one_server.admin.dbsize() == 0


def test_a_proxy_of_a_client_will_do(one_server):
    class Wrapper:
        def __getattr__(self, name):
            return getattr(one_server.admin, name)

    one_server.admin.execute_command("LOCK.ACQUIRE", "orders:42", "rival", 200)
    with redislock.Lock(Wrapper(), "orders:42", timeout=60) as lock:
        assert lock.owned()
    assert one_server.admin.dbsize() == 0
