"""`reentrant=True` lets in the thread or task that holds the lock, and nobody else."""

import asyncio
import contextvars
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext
from functools import partial

import pytest
import redis
from conftest import one_of_each
from kit.waiting import until
from redis.exceptions import LockError, LockNotOwnedError

import redislock
from redislock._connecting import link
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
    with lock() as held, ThreadPoolExecutor() as threads:
        assert not threads.submit(contextvars.copy_context().run, held.acquire).result()


def test_a_blocking_lock_must_belong_to_its_thread(lock, one_server):
    """Otherwise the next job of a pool's thread would enter the lock of the last one."""
    with pytest.raises(ValueError, match="`reentrant=True` and `thread_local=False`"):
        lock(thread_local=False)

    with lock(thread_local=False, reentrant=False) as held:
        assert held.owned()


def test_an_asyncio_lock_nests_without_thread_local(one_server):
    async def main():
        async with redislock.asyncio.Redis(port=one_server.port) as client:
            lock = partial(redislock.Lock, client, "a", reentrant=True, thread_local=False, blocking=False)

            async with lock() as outer, lock() as inner:
                assert inner.fence == outer.fence
                assert not await asyncio.create_task(lock().acquire())

    asyncio.run(main())


def test_a_generator_nests_in_any_context_of_its_thread(lock):
    def steps():
        with lock():
            yield
            with lock():
                yield

    generator = steps()
    for _ in range(2):
        contextvars.copy_context().run(next, generator)
    generator.close()
    assert not lock().locked()


def test_a_child_task_is_somebody_else(lock, one_server):
    async def attempt(held):
        return held.acquire() if isinstance(held, redislock.Lock) else await held.acquire()

    async def main():
        with lock() as held, held:
            assert not await asyncio.create_task(attempt(held))

        async with redislock.asyncio.Redis(port=one_server.port) as client:
            held = client.lock("a", reentrant=True, blocking=False)
            assert await asyncio.shield(held.acquire())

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


def test_renewals_end_with_the_last_hold_that_wanted_them(lock):
    with lock(ttl=2):
        left_to_expire = lock(timeout=4)
        began = time.monotonic()
        assert left_to_expire.acquire()

    until(lambda: not left_to_expire.locked(), seconds=20, pause=0.05)
    assert time.monotonic() > began + 4, "the lease has ended earlier than the inner call asked"
    assert left_to_expire.lost


@pytest.mark.parametrize(("length", "end_of_hold"), [("ttl", "dropped"), ("timeout", "dropped"), ("ttl", "released")])
def test_a_lost_lease_keeps_its_thread_out_only_while_it_has_a_hold(lock, length, end_of_hold):
    outer = lock(**{length: 3})
    inner_locks = []

    @outer
    def leave_inner_lock_to_expire():
        inner_locks.append(lock(timeout=0.1))
        return inner_locks[-1].acquire()

    assert leave_inner_lock_to_expire()
    until(lambda: inner_locks[0].lost and not inner_locks[0].locked(), seconds=20, pause=0.05)
    with pytest.raises(LockNotOwnedError, match="reenter"):
        leave_inner_lock_to_expire()

    if end_of_hold == "released":
        with pytest.raises(LockNotOwnedError):
            inner_locks[0].release()
    inner_locks.clear()

    setattr(outer, length, 600)
    assert leave_inner_lock_to_expire()
    inner_locks[0].release()


def test_a_lease_that_was_broken_after_its_last_hold_was_dropped_keeps_nobody_out(one_server):
    lock = partial(redislock.Lock, one_server.admin, "a", timeout=600, reentrant=True, blocking=False)

    with lock() as outer:
        assert lock().acquire()
    one_server.call("LOCK.BREAK", "a")

    with outer:
        assert outer.owned()


def test_renewals_resume_for_a_hold_that_wants_them(lock):
    with lock(ttl=3):
        fixed = lock(timeout=0.1)
        assert fixed.acquire()

    time.sleep(1.1)
    with lock() as renewed:
        fixed.release()
        until(lambda: any(holder.age > 4 for holder in renewed.holders()), seconds=20, pause=0.05)


@one_of_each
@pytest.mark.parametrize(
    ("options", "failing"),
    [({"blocking_timeout": 60}, b"LOCK.FENCE"), ({}, b"LOCK.FENCE"), ({"timeout": 900}, b"LOCK.RENEW")],
    ids=str,
)
def test_a_nested_wait_outlasts_an_outage(front, proxy, monkeypatch, options, failing):
    monkeypatch.setattr(link.Link, "patience", lambda _: 0.2)
    lock = partial(redislock.Lock, front.client(proxy.port, retry=None), "a", timeout=600, reentrant=True)
    outer, inner = lock(), lock(**options)

    def nest():
        proxy.answers[failing] = ["{err = 'LOADING not now'}"] * 6
        return inner.acquire()

    assert front.do(front.inside(outer, nest))
    assert proxy.answers[failing] == []
    assert inner.fence == outer.fence


@pytest.mark.parametrize(
    ("outer", "inner", "error"),
    [
        ({"timeout": 600}, {"timeout": 1, "blocking_timeout": 0.3, "retry_for": 600}, redis.ConnectionError),
        ({"timeout": 1}, {"timeout": 1, "blocking_timeout": 600, "retry_for": 0}, LockNotOwnedError),
    ],
    ids=["its limit", "the loss of the lock"],
)
def test_in_an_outage_a_nested_wait_ends_at(proxy, outer, inner, error):
    with redis.Redis(port=proxy.port, retry=None) as client:
        held = redislock.Lock(client, "a", reentrant=True, **outer)
        assert held.acquire()
        proxy.rejections = 10**9
        proxy.cut()

        with pytest.raises(error):
            redislock.Lock(client, "a", reentrant=True, **inner).acquire()
        assert held.lost == (error is LockNotOwnedError)


def test_the_same_name_in_other_databases_does_not_prolong_a_nested_wait(proxy, one_server):
    with ExitStack() as blocks:
        for database in range(1, 16):
            elsewhere = blocks.enter_context(redis.Redis(port=one_server.port, db=database))
            blocks.enter_context(redislock.Lock(elsewhere, "a", timeout=600, reentrant=True))

        client = blocks.enter_context(redis.Redis(port=proxy.port, retry=None))
        held = redislock.Lock(client, "a", timeout=1, blocking_timeout=20, reentrant=True)
        assert held.acquire()
        proxy.rejections = 10**9
        proxy.cut()

        with pytest.raises(LockNotOwnedError):
            held.acquire()


def test_a_lock_costs_the_same_however_many_the_thread_holds(one_server):
    def function_calls_for(count):
        events = []

        with ExitStack() as blocks:
            sys.setprofile(lambda *_: events.append(None))
            try:
                for number in range(count):
                    blocks.enter_context(redislock.Lock(one_server.admin, f"k{number}", timeout=600, reentrant=True))
            finally:
                sys.setprofile(None)

        return len(events)

    assert function_calls_for(400) / 400 < 1.2 * function_calls_for(20) / 20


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
