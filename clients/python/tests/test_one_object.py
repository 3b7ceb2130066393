"""Several tasks or threads use one lock object. A lease belongs to the one that acquired it."""

import asyncio
import contextvars
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from redis.exceptions import LockNotOwnedError

import redislock


def lapse(server, lock) -> None:
    server.admin.execute_command("LOCK.RENEW", lock.name, lock.local.token, 1)


@pytest.mark.parametrize("wrap", [lambda call: call, asyncio.create_task], ids=["awaited", "in a task of its own"])
def test_a_task_that_is_late_leaves_the_next_ones_lease_alone(one_server, wrap):
    async def late(lock, granted, ended):
        await wrap(lock.acquire())
        fence = lock.fence
        lapse(one_server, lock)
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
        lapse(one_server, lock)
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


def test_dropped_locks_do_not_fill_the_context(one_server):
    context = contextvars.Context()
    for number in range(100):
        assert context.run(redislock.Lock(one_server.admin, f"once:{number}", timeout=60).acquire)
    assert len(context) < 10
