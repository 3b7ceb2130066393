"""`redislock.testing`. The tests with a `world` run on it and on a real server."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from unittest import mock

import pytest
import redis
from conftest import one_of_each

import redislock
from redislock.testing import InMemoryLocks, add_locks


class RealLocks:
    """Does to a server what a test does to `InMemoryLocks`."""

    def __init__(self, server, proxy):
        self.lose = partial(server.call, "LOCK.BREAK")
        self._proxy = proxy

    @property
    def down(self) -> bool:
        return self._proxy.rejections > 0

    @down.setter
    def down(self, is_down: bool) -> None:
        self._proxy.rejections = 10**9 if is_down else 0
        self._proxy.cut()


@pytest.fixture(params=["memory", "server"])
def world(request, one_server, proxy):
    if request.param == "server":
        yield RealLocks(one_server, proxy)
        return

    with InMemoryLocks() as locks:
        yield locks
    assert not proxy.links


@pytest.fixture
def lock(front, proxy, world):
    return partial(redislock.Lock, front.client(proxy.port, retry=None), blocking=False, thread_local=False)


@one_of_each
def test_a_waiter_follows_the_holder_with_a_higher_token(front, lock):
    first = front.enter(lock(["a", "b"], label="transfer"))
    second = lock(b"b", session=True, retry_for=60)
    assert not front.do(second.acquire(blocking=True, blocking_timeout=0.05))
    assert [(it.label, it.fence) for it in front.do(second.holders())] == [("transfer", first.fence)]
    assert [front.do(call()) for call in (first.owned, second.owned, second.locked)] == [True, False, True]

    waiter = front.start(partial(second.acquire, blocking=True))
    front.leave(first)
    assert front.result(waiter)
    assert second.fence > first.fence

    front.leave(second)
    assert front.do(first.holders()) == []


@one_of_each
def test_holders_share_the_permits(front, lock):
    def takes(**options):
        return front.do(lock("memory", timeout=600, **options).acquire())

    assert takes(limit=10, permits=6)
    assert not takes(limit=10, permits=5)
    assert not takes(limit=6)
    assert not takes()
    assert takes(shared=True)
    assert takes(limit=10, permits=3)
    assert not takes(shared=True)
    assert sorted(holder.permits for holder in front.do(lock("memory").holders())) == [1, 3, 6]


@one_of_each
def test_a_lease_is_passed_on_extended_and_expires(front, lock):
    assert front.do(lock("export", timeout=600).acquire(token="job-7"))
    assert not front.do(lock("export", timeout=600).acquire(token="job-7"))

    worker = lock("export", timeout=600)
    worker.local.token = "job-7"
    front.do(worker.extend(600))
    assert front.do(worker.holders())[0].time_left > 600

    front.do(worker.extend(0.05, replace_ttl=True))
    assert front.do(lock("export", timeout=600).acquire(blocking=True))


@one_of_each
def test_a_holder_hears_of_its_loss(front, lock, world):
    told = []
    leader = front.enter(lock("leader", on_lost=lambda: told.append(1)))

    world.lose("leader")
    assert leader.lost if isinstance(world, InMemoryLocks) else not front.do(leader.owned())
    front.until(lambda: told)

    with pytest.raises(front.errors.exceptions.LockNotOwnedError):
        front.leave(leader)
    assert told == [1]
    front.leave(front.enter(leader))


@one_of_each
def test_an_outage_is_an_error_and_a_release_outlasts_it(front, lock, world):
    held = front.enter(lock("held", timeout=600))

    world.down = True
    for call in (lock("free").acquire, held.owned, held.release):
        with pytest.raises(front.errors.ConnectionError):
            front.do(call())

    world.down = False
    assert front.do(lock("held", timeout=600).acquire(blocking=True, blocking_timeout=60))


@one_of_each
def test_a_nested_wait_is_a_deadlock_unless_somebody_else_can_make_room(front, lock):
    waiting = partial(lock, blocking=True, thread_local=True)
    with pytest.raises(front.errors.exceptions.LockError, match="DEADLOCK"):
        front.result(front.start(partial(front.inside, waiting("a"), waiting("a").acquire)))

    other = front.enter(lock("b", limit=2))
    nested = front.start(partial(front.inside, waiting("b", limit=2), waiting("b", limit=2, timeout=600).acquire))
    front.until(lambda: len(front.do(other.holders())) == 2)
    front.sleep(0.05)
    front.leave(other)
    assert front.result(nested)


def test_one_wait_of_a_cycle_ends(world, one_server):
    both_hold = threading.Barrier(2)

    def eat(first, second):
        with redislock.Lock(one_server.admin, first):
            both_hold.wait()
            with redislock.Lock(one_server.admin, second, blocking_timeout=20):
                pass

    with ThreadPoolExecutor() as threads:
        meals = [threads.submit(eat, "fork", "knife"), threads.submit(eat, "knife", "fork")]
    assert ["DEADLOCK" in str(meal.exception()) for meal in meals if meal.exception()] == [True]


@pytest.fixture(params=["freezegun", "time-machine"])
def advance(request):
    """Stops the test's clock in the past, and gives a function that moves it by so many seconds."""
    import freezegun
    import time_machine

    if request.param == "freezegun":
        with freezegun.freeze_time("2020-01-01", real_asyncio=True, ignore=["kit", "_pytest"]) as clock:
            yield clock.tick
    else:
        with time_machine.travel(1_000_000_000, tick=False) as clock:
            yield clock.shift


@one_of_each
def test_a_fake_clock_ends_only_the_fixed_leases_of_the_double(front, lock, world, advance):
    told = []
    fixed = front.enter(lock("fixed", timeout=600))
    watched = front.enter(lock("watched", timeout=600, on_lost=lambda: told.append("watched")))
    renewed = front.enter(lock("renewed", on_lost=lambda: told.append("renewed")))
    is_double = isinstance(world, InMemoryLocks)

    advance(500)
    front.do(fixed.extend(200))
    advance(200)
    assert (fixed.lost, watched.lost) == (False, is_double)
    front.until(lambda: told == ["watched"] * is_double)
    assert not front.do(lock("fixed", timeout=600).acquire())

    advance(100)
    assert fixed.lost == is_double
    assert front.do(lock("fixed", timeout=600).acquire()) == is_double
    assert not front.do(lock("renewed").acquire(blocking=True, blocking_timeout=0.02))
    front.leave(renewed)


@pytest.mark.parametrize("library", ["freezegun", "time-machine"])
def test_a_visit_to_the_past_takes_no_time(library):
    import freezegun
    import time_machine

    travel = freezegun.freeze_time if library == "freezegun" else partial(time_machine.travel, tick=False)
    today = datetime.now(UTC)
    lock = partial(redislock.Lock, mock.Mock(), timeout=3600, blocking=False)

    with InMemoryLocks():
        held = lock("held")
        assert held.acquire()

        with travel(today - timedelta(days=1)):
            with lock("other"):
                assert not held.lost
            with travel(today - timedelta(days=2)), lock("other"):
                assert not held.lost
            assert not held.lost

        assert not held.lost
        assert not lock("held").acquire()

        with travel(today + timedelta(hours=2)):
            assert held.lost
            assert lock("held").acquire()


def test_nothing_expires_while_a_fake_clock_stands(advance):
    with InMemoryLocks(), redislock.Lock(mock.Mock(), "short", timeout=0.5, on_lost=list) as lock:
        time.sleep(0.6)
        assert not lock.lost


@pytest.mark.parametrize("options", [{"permits": 2}, *({"limit": 3, "permits": it} for it in (0, 4, 1.0, "2", True))])
def test_permits_that_make_no_sense_are_refused(options):
    with pytest.raises((ValueError, TypeError), match="`permits`"):
        redislock.Lock(mock.Mock(), "memory", **options)


@pytest.mark.parametrize("make", [mock.Mock, mock.MagicMock, partial(mock.Mock, spec=redis.Redis)])
def test_a_mock_works_only_with_the_double(make):
    lock = redislock.Lock(make(), "orders:42", timeout=600)

    with InMemoryLocks() as locks:
        with lock:
            assert lock.fence == 1
            assert not redislock.Lock(lock.redis, "orders:42").acquire(blocking_timeout=0.02)
        with pytest.raises(ValueError, match="Nobody holds"):
            locks.lose("orders:42")

    lock.timeout = 1
    with pytest.raises((TypeError, redis.InvalidResponse), match=r"redislock\.testing"):
        lock.acquire()


def test_fakeredis_keeps_the_data():
    import fakeredis

    client = add_locks(fakeredis.FakeRedis())
    with pytest.raises(redis.ResponseError, match=r"redislock\.testing"):
        client.lock("stock").acquire()

    with InMemoryLocks() as locks, suppress(redis.exceptions.LockNotOwnedError), client.lock("stock", limit=2) as lock:
        assert lock.guarded("SET", "apples", 5) is True
        locks.lose("stock")
        lock.guarded("SET", "apples", 6)

    assert client.get("apples") == b"5"
