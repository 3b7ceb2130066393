"""What a damaged link means for tokens and `with` blocks. The suite in tests/clients plays all other faults."""

import asyncio
from contextlib import nullcontext, suppress

import pytest
from conftest import one_of_each

import redislock
from redislock import _lock
from redislock._connecting import link


@pytest.mark.parametrize("waits", [False, True])
def test_a_chosen_token_whose_renewal_was_not_heard_has_one_hold(front, proxy, one_server, waits):
    if waits:
        one_server.admin.execute_command("LOCK.ACQUIRE", "orders:42", "somebody", 200)
    lock = front.lock(proxy.port, timeout=600)
    proxy.lose_reply_to = b"LOCK.RENEW"
    assert front.do(lock.acquire(blocking_timeout=60, token="job-7"))
    assert one_server.holders("orders:42")[0]["holds"] == 1


def test_a_chosen_token_that_gives_up_holds_nothing(front, proxy, one_server):
    lock = front.lock(proxy.port, timeout=600)
    proxy.lose_reply_to = b"LOCK.RENEW"
    with suppress(front.errors.ConnectionError):
        front.do(lock.acquire(token="job-7"))
        front.do(lock.release())
    front.until(lambda: not one_server.holders("orders:42"))


def test_the_release_is_repeated_after_the_client_has_sent_a_request_twice(front, proxy, one_server):
    library = front.errors.asyncio if front.is_async else front.errors
    retry = library.retry.Retry(front.errors.backoff.NoBackoff(), 1)
    client = front.client(proxy.port, retry=retry, retry_on_error=[front.errors.ConnectionError])
    proxy.lose_reply_to = b"LOCK.REENTER"
    lock = front.enter(redislock.Lock(client, "orders:42", timeout=600))
    owner = lock.local.token
    front.leave(lock)
    # As a request that the network delivers late.
    one_server.admin.execute_command("LOCK.REENTER", "orders:42", owner, 600_000)
    front.until(lambda: not one_server.holders("orders:42"))


@one_of_each
def test_a_timeout_that_is_shorter_than_a_round_trip_ends_the_wait(front, proxy):
    proxy.delay = 0.01
    lock = front.lock(proxy.port, timeout=0.005, sleep=0)
    for limit in (0, 600, None):
        with pytest.raises(front.errors.exceptions.LockError, match="too short"):
            front.do(lock.acquire(blocking_timeout=limit))
    assert front.do(front.lock(proxy.port, timeout=60).acquire())


@pytest.mark.parametrize("kind", ["chosen token", "session"])
@one_of_each
def test_a_try_asks_again_if_its_first_lease_has_expired(front, proxy, one_server, kind):
    """Such a lease is short until a renewal confirms it, so a short outage outlasts it."""
    proxy.answers = {b"LOCK.ACQUIRE": ["7"], b"LOCK.REENTER": ["{1, 7}"]}
    lock = front.lock(proxy.port, timeout=600, session=kind == "session")

    assert front.do(lock.acquire(blocking=False, token="job-7" if kind == "chosen token" else None))
    assert one_server.holders("orders:42")[0]["fence"] == lock.fence > 7
    front.do(lock.release())


@pytest.fixture
def lock(front, proxy, monkeypatch):
    """It is held. Its client would wait for ever."""
    monkeypatch.setattr(_lock, "STALL", 0.2)
    monkeypatch.setattr(link, "STALL", 0.2)
    return front.enter(redislock.Lock(front.client(proxy.port, socket_timeout=None), "orders:42", timeout=600))


@one_of_each
def test_a_release_that_failed_can_be_tried_again(front, proxy, one_server, lock, monkeypatch):
    proxy.silent = True
    proxy.silence()
    with pytest.raises(front.errors.TimeoutError):
        front.do(lock.release())
    proxy.silent = False
    front.until(lambda: not one_server.holders("orders:42"))
    monkeypatch.undo()
    front.do(lock.release())


@one_of_each
@pytest.mark.parametrize("lost", [False, True])
@pytest.mark.parametrize("raised", [None, KeyError(), asyncio.CancelledError()], ids=repr)
def test_a_block_ends_while_the_server_is_away(front, proxy, one_server, lock, caplog, lost, raised):
    # Only for such a lock can a cancellation be the notice of a loss.
    lock.on_lost = list
    if lost:
        front.do(lock.extend(0.05, replace_ttl=True))
        front.until(lambda: not one_server.holders("orders:42"))
    proxy.silent = True
    proxy.cut()
    tells = lost and not isinstance(raised, KeyError)
    with pytest.raises(front.errors.exceptions.LockNotOwnedError) if tells else nullcontext():
        assert not front.leave(lock, raised)
    assert "goes on in the background" in caplog.text
    proxy.silent = False
    front.until(lambda: not one_server.holders("orders:42"))


@one_of_each
def test_without_raise_on_release_error_a_lost_block_ends_quietly_while_the_server_is_away(front, proxy, lock):
    lock.raise_on_release_error = False
    front.do(lock.extend(0.05, replace_ttl=True))
    front.until(lambda: lock.lost)
    proxy.silent = True
    proxy.cut()

    assert not front.leave(lock)


def test_a_free_lock_needs_no_private_connection(front, proxy, one_server):
    lock = front.lock(proxy.port, timeout=600)
    for _ in range(40):
        front.leave(front.enter(lock))
    assert len(proxy.links) == 1

    proxy.lose_reply_to = b"LOCK.RELEASE"
    front.leave(front.enter(lock))
    assert not one_server.holders("orders:42")
