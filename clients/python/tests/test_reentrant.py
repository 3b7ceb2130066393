"""`reentrant=True` lets in the thread or task that holds the lock, and nobody else."""

import asyncio
import contextvars
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from functools import partial

import pytest
import redis
from kit.waiting import until
from redis.exceptions import LockError, LockNotOwnedError

import redislock
from redislock.testing import InMemoryLocks


@pytest.fixture(params=[nullcontext, InMemoryLocks], ids=["server", "memory"])
def double(request):
    with request.param() as locks:
        yield locks


@pytest.fixture
def lock(one_server, double):
    return partial(redislock.Lock, one_server.admin, name="a", reentrant=True, blocking=False)


@pytest.mark.parametrize(
    "options", [{}, {"timeout": 600}, {"limit": 1}, {"session": True}, {"name": ["a", "b"]}], ids=str
)
def test_the_last_release_frees_the_lock(lock, options):
    outer = lock(**options)

    @outer
    def descend(depth):
        fences = descend(depth - 1) if depth else set()
        assert outer.owned()
        return fences | {outer.fence}

    assert len(descend(3)) == 1
    assert not outer.locked()

    inner = lock(**options)
    assert all(it.acquire() for it in (outer, inner, inner, outer))
    assert not lock(reentrant=False).acquire()

    outer.release()
    outer.release()
    with pytest.raises(LockError, match="already unlocked"):
        outer.release()

    inner.release()
    assert inner.owned()
    inner.release()
    assert not inner.locked()


def test_another_thread_is_somebody_else(lock):
    with lock(thread_local=False) as held, ThreadPoolExecutor() as threads:
        assert not threads.submit(contextvars.copy_context().run, held.acquire).result()


def test_a_child_task_is_somebody_else(lock, one_server):
    async def attempt(held):
        return held.acquire() if isinstance(held, redislock.Lock) else await held.acquire()

    async def main():
        with lock() as held, held:
            assert not await asyncio.create_task(attempt(held))

        async with redislock.asyncio.Redis(port=one_server.port) as client:
            held = client.lock("a", reentrant=True, blocking=False)
            assert await asyncio.wait_for(held.acquire(), 60)

            async with held, client.lock("a", reentrant=True, blocking=False), held:
                assert await asyncio.gather(attempt(held), held.acquire()) == [False, False]

            assert await held.owned()
            await held.release()
            assert not await held.locked()

    asyncio.run(main())


@pytest.mark.parametrize(
    "other",
    [
        "assert os.wait()[1] == 0 if os.fork() else os._exit(lock.acquire())",
        "import gevent; assert not gevent.spawn(lock.acquire).get()",
    ],
    ids=["fork", "test_gevent"],
)
def test_a_child_process_or_greenlet_is_somebody_else(one_server, other):
    program = f"""if True:
        import os, redislock
        with redislock.Redis(port={one_server.port}).lock("a", reentrant=True, blocking=False) as lock:
            {other}
            assert lock.acquire()
    """
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


def test_the_server_says_whether_a_name_is_the_same_lock(one_server):
    lock = partial(redislock.Lock, name="a", reentrant=True)

    with (
        redis.Redis(port=one_server.port) as same,
        redis.Redis(port=one_server.port, db=1) as other,
        lock(one_server.admin) as outer,
        lock(same, name=b"a") as inner,
        lock(other) as elsewhere,
    ):
        assert outer.fence == inner.fence != elsewhere.fence
        assert other.exists("a")


def test_an_inner_timeout_never_shortens_the_lease(lock):
    with lock(timeout=100) as outer:
        with lock(timeout=600), lock(timeout=1) as inner:
            inner.reacquire()
        assert outer.holders()[0].time_left > 100

    with lock(ttl=600) as outer, lock(timeout=1) as inner:
        inner.reacquire()
        assert outer.holders()[0].time_left > 100


def test_each_open_hold_hears_of_the_loss(lock, one_server, double):
    told = []
    outer = lock(timeout=600)
    left, inner, innermost = (lock(timeout=600, on_lost=partial(told.append, number)) for number in range(3))
    assert all(it.acquire() for it in (outer, left, inner, inner, innermost))
    left.release()

    if double:
        double.lose("a")
    else:
        one_server.call("LOCK.BREAK", "a")

    with pytest.raises(LockNotOwnedError, match="reenter"):
        outer.acquire()
    until(lambda: len(told) >= 2)

    for held in (innermost, inner, inner, outer):
        assert held.lost
        with pytest.raises(LockNotOwnedError):
            held.release()
    assert sorted(told) == [1, 2]
    assert outer.acquire()


@pytest.mark.parametrize(
    ("weaker", "stronger"), [({"shared": True}, {}), ({"timeout": 600}, {}), ({}, {"name": ["b", "a"]})], ids=str
)
def test_an_inner_lock_cannot_ask_for_more(lock, weaker, stronger):
    with lock(**weaker), pytest.raises(LockError, match="Cannot reenter"):
        lock(**stronger).acquire()

    with lock(**stronger), lock(**weaker) as inner:
        assert inner.owned()


def test_a_reentrant_lock_takes_no_token(lock):
    with pytest.raises(ValueError, match="reentrant"):
        lock().acquire(token="job-7")
