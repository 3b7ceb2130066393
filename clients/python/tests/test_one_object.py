"""Several tasks or threads use one lock object. A lease belongs to the one that acquired it."""

import asyncio
import contextvars
import gc
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from redis.exceptions import LockNotOwnedError

import redislock


def expire(server, lock) -> None:
    server.admin.execute_command("LOCK.RENEW", lock.name, lock.local.token, 1)


@pytest.mark.parametrize("wrap", [lambda call: call, asyncio.create_task], ids=["awaited", "in a task of its own"])
def test_a_task_that_is_late_leaves_the_next_ones_lease_alone(one_server, wrap):
    async def late(lock, granted, ended):
        await wrap(lock.acquire())
        fence = lock.fence
        expire(one_server, lock)
        await granted.wait()
        assert (lock.fence, await wrap(lock.owned())) == (fence, False)
        for call in (lock.reacquire, lambda: lock.extend(1), lock.release):
            with pytest.raises(LockNotOwnedError):
                await wrap(call())
            assert lock.lost
        ended.set()

    async def following(lock, granted, ended):
        while lock.local.token is None:
            await asyncio.sleep(0.01)
        async with lock:
            granted.set()
            await ended.wait()
            assert not lock.lost

    async def main():
        async with redislock.asyncio.Redis(port=one_server.port) as client:
            shared = client.lock("orders:42", timeout=60), asyncio.Event(), asyncio.Event()
            await asyncio.gather(late(*shared), following(*shared))

    asyncio.run(main())


def test_a_thread_that_is_late_leaves_the_next_ones_lease_alone(one_server):
    lock = redislock.Lock(one_server.admin, "orders:42", timeout=60, thread_local=False)
    with ThreadPoolExecutor(1) as other:
        lock.acquire()
        expire(one_server, lock)
        assert other.submit(lock.acquire).result()
        assert not lock.acquire(blocking=False)
        with pytest.raises(LockNotOwnedError):
            lock.release()
        assert lock.lost
        assert not other.submit(lambda: lock.lost).result()
        other.submit(lock.release).result()


def test_a_block_that_has_released_leaves_the_next_ones_lease_alone(one_server):
    lock = redislock.Lock(one_server.admin, "orders:42", timeout=60, thread_local=False, raise_on_release_error=False)
    with ThreadPoolExecutor(1) as other:
        with lock:
            lock.release()
            assert other.submit(lock.acquire).result()
        assert other.submit(lock.owned).result()


def test_a_thread_ends_the_block_that_another_began(one_server):
    lock = redislock.Lock(one_server.admin, "orders:42", timeout=60, thread_local=False)
    with lock:
        pass
    with ThreadPoolExecutor(1) as other, ExitStack() as stack:
        other.submit(stack.enter_context, lock).result()
    assert not lock.locked()


def test_a_thread_that_holds_nothing_releases_for_another(one_server):
    lock = redislock.Lock(one_server.admin, "orders:42", timeout=60, thread_local=False)
    with ThreadPoolExecutor(1) as first, ThreadPoolExecutor(1) as second:
        for acquires, releases in [(first, second), (second, first), (first, second)]:
            assert acquires.submit(lock.acquire, blocking=False).result()
            releases.submit(lock.release).result()
    assert not lock.locked()


def test_each_task_releases_the_place_that_was_acquired_for_it(one_server):
    async def work(lock, go):
        await go.wait()
        await lock.release()

    async def main():
        async with redislock.asyncio.Redis(port=one_server.port) as client:
            lock, go = client.lock("printers", limit=3), asyncio.Event()
            tasks = [asyncio.create_task(work(lock, go)) for _ in range(3) if await lock.acquire()]
            assert len(one_server.holders("printers")) == 3
            go.set()
            await asyncio.gather(*tasks)
            assert not await lock.locked()

    asyncio.run(main())


@pytest.mark.parametrize("parent", ["acquire", "block"])
@pytest.mark.parametrize("child", ["ends", "runs on"])
@pytest.mark.parametrize("is_noticed", [True, False])
def test_the_parent_releases_what_a_child_task_has_taken_again(one_server, parent, child, is_noticed):
    async def take_again(lock, done):
        for _ in range(2):
            one_server.admin.execute_command("LOCK.BREAK", "leader")
            assert not is_noticed or not await lock.owned()
            assert await lock.acquire()

        done.set()
        if child == "runs on":
            await asyncio.Event().wait()

    async def main():
        async with redislock.asyncio.Redis(port=one_server.port) as client:
            lock, done = client.lock("leader", timeout=60), asyncio.Event()
            await (lock.acquire() if parent == "acquire" else lock.__aenter__())
            task = asyncio.create_task(take_again(lock, done))
            await done.wait()

            assert (lock.lost, lock.fence) == (False, one_server.holders("leader")[0]["fence"])
            await (lock.release() if parent == "acquire" else lock.__aexit__(None, None, None))
            assert not await lock.locked()
            task.cancel()

    asyncio.run(main())


@pytest.mark.parametrize("child", ["block", "queued"])
def test_a_late_parent_leaves_the_lease_of_a_child_that_works_for_itself(one_server, child):
    async def work(lock, granted, ended):
        await (lock.__aenter__() if child == "block" else lock.acquire())
        granted.set()
        await ended.wait()
        await lock.release()

    async def main():
        async with redislock.asyncio.Redis(port=one_server.port) as client:
            lock, granted, ended = client.lock("orders:42", timeout=60), asyncio.Event(), asyncio.Event()
            await lock.acquire()
            task = asyncio.create_task(work(lock, granted, ended))
            while child == "queued" and not one_server.waiters("orders:42"):
                await asyncio.sleep(0.01)

            one_server.admin.execute_command("LOCK.BREAK", "orders:42")
            await granted.wait()
            with pytest.raises(LockNotOwnedError):
                await lock.release()

            ended.set()
            await task

    asyncio.run(main())


def test_a_lock_that_is_used_again_and_again_keeps_no_old_leases(front, one_server):
    lock = front.lock(one_server.port)
    leases = []

    def note():
        leases.append(weakref.ref(lock.local.lease))

    async def in_one_task():
        for _ in range(20):
            await front.inside(lock, note)

    front.do(in_one_task() if front.is_async else [front.inside(lock, note) for _ in range(20)])
    front.until(lambda: gc.collect() >= 0 and sum(lease() is not None for lease in leases) <= 2)


def test_dropped_locks_do_not_fill_the_context(one_server):
    context = contextvars.Context()
    for number in range(100):
        assert context.run(redislock.Lock(one_server.admin, f"once:{number}", timeout=60).acquire)
    assert len(context) < 10
