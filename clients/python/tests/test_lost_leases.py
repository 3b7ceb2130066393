"""A holder must not rely on a lease that may have ended, also when two causes come together."""

from contextlib import suppress
from typing import Any

import pytest
import redis.asyncio
from conftest import Front, one_of_each
from kit.proxy import Proxy
from redis.exceptions import LockNotOwnedError
from servers import Server

import redislock

SHORT = 3
LONG = 600


def held_lock(front: Front, proxy: Proxy) -> Any:
    lock = front.lock(proxy.port, timeout=LONG, thread_local=False, retry_for=60)
    assert front.do(lock.acquire())
    return lock


def try_to_renew(front: Front, lock: Any, seconds: float) -> None:
    """Not every client resends after a lost reply. And on a busy machine, a short lease may be over already."""
    errors = front.errors.exceptions

    with suppress(errors.ConnectionError, errors.TimeoutError, errors.LockNotOwnedError):
        front.do(lock.extend(seconds, replace_ttl=True))


def start_short_renewal(front: Front, proxy: Proxy, lock: Any) -> Any:
    """Returns the future of a renewal that is stuck in the network. New connections work."""
    proxy.silence()
    renewal = front.start(lambda: lock.extend(SHORT, replace_ttl=True))

    front.until(lambda: proxy.count(b"LOCK.RENEW"))
    return renewal


def assert_a_long_renewal_counts_as_short(front: Front, proxy: Proxy, lock: Any) -> None:
    """The short renewal may still reach the server, and undo the long one."""
    try_to_renew(front, lock, LONG)

    # The background would keep the lease alive if it could reach the server.
    proxy.silent = True
    proxy.silence()
    front.sleep(SHORT)

    assert lock.lost


@one_of_each
def test_a_shorter_renewal_counts_while_it_is_in_flight(front: Front, proxy: Proxy) -> None:
    lock = held_lock(front, proxy)
    start_short_renewal(front, proxy, lock)

    assert_a_long_renewal_counts_as_short(front, proxy, lock)


@pytest.mark.parametrize("front", [redis.asyncio.Redis], ids=["redis-asyncio"], indirect=True)
def test_a_shorter_renewal_counts_after_its_task_was_cancelled(front: Front, proxy: Proxy) -> None:
    lock = held_lock(front, proxy)
    renewal = start_short_renewal(front, proxy, lock)

    renewal.cancel()
    front.until(renewal.done)

    assert_a_long_renewal_counts_as_short(front, proxy, lock)


@pytest.mark.parametrize("front", [redis.Redis], ids=["redis"], indirect=True)
def test_an_inner_release_reports_an_expiry_that_nobody_has_noticed(front: Front, one_server: Server) -> None:
    lock = redislock.Lock(front.client(one_server.port), "orders:42", timeout=6, reentrant=True)
    assert lock.acquire()
    assert lock.acquire()

    front.until(lambda: not one_server.holders("orders:42"))

    with pytest.raises(LockNotOwnedError):
        lock.release()
