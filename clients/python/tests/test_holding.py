"""While a lock is held: renewal, losses, sessions, guarded commands."""

import gc
import threading
import uuid
from contextlib import suppress

import pytest
import redis.asyncio
from conftest import one_of_each
from kit.paths import VERSIONS
from kit.waiting import until
from servers import Server

import redislock
from redislock import _clock, _lock
from redislock._acquiring import acquisition as _acquisition
from redislock._holding import guarded_command
from redislock._holding import lease as _lease

# Long enough for a busy machine, where a process may get no processor for a while.
LEASE = 6000


@pytest.fixture
def short(monkeypatch):
    """Leases that are renewed are short, so that the tests are."""
    monkeypatch.setattr(_lock, "RENEWED", LEASE)
    monkeypatch.setattr(_lease, "RENEWED", LEASE)


@one_of_each
def test_a_dropped_lock_is_not_renewed(front, one_server, short):
    lock = front.lock(one_server.port)
    front.do(lock.acquire())
    del lock
    gc.collect()
    # A renewal would come before this is over.
    one_server.admin.execute_command("LOCK.RENEW", "orders:42", one_server.holders("orders:42")[0]["owner"], LEASE // 2)
    front.until(lambda: one_server.admin.exists("orders:42") == 0)


def test_a_timeout_is_the_end(front, one_server):
    told = []
    lock = front.lock(one_server.port, timeout=0.3, on_lost=lambda: told.append(lock.lost))
    front.enter(lock)
    front.until(lambda: told)
    assert lock.lost
    assert told == [True]
    with pytest.raises(front.errors.exceptions.LockNotOwnedError):
        front.leave(lock)
    assert told == [True]


def test_a_look_right_before_a_timeout_does_not_renew(front, one_server):
    async def look():
        lock._link.scheduler.look()

    lock = front.lock(one_server.port, timeout=1, on_lost=print)
    front.enter(lock)
    lease = lock._lease()
    front.sleep(max(0, lease.until - lease.pace / 2 - _clock.now()))
    front.do(look() if front.is_async else lock._link.scheduler.look())
    front.sleep(lease.pace)
    assert lock.lost


@one_of_each
@pytest.mark.parametrize("call", [("extend", 10), ("reacquire",), ("owned",), ("guarded", "INCR", "count")])
def test_a_revoked_lock_with_a_timeout_is_noticed_at_the_next_call(front, one_server, call):
    if call[0] == "guarded" and not one_server.guards:
        pytest.skip("this server has no LOCK.GUARD")
    told = []
    for on_lost in (None, lambda: told.append(1)):
        lock = front.lock(one_server.port, timeout=60, on_lost=on_lost)
        front.do(lock.acquire())
        one_server.admin.execute_command("LOCK.BREAK", "orders:42")
        assert not lock.lost
        for _ in range(2):
            with suppress(front.errors.exceptions.LockNotOwnedError):
                assert not front.do(getattr(lock, call[0])(*call[1:]))
            assert lock.lost
    front.until(lambda: told)
    assert told == [1]


def test_a_guarded_write_first_checks_an_idle_connection(front, proxy, one_server, monkeypatch):
    if not one_server.guards:
        pytest.skip("this server has no LOCK.GUARD")
    lock = front.enter(front.lock(proxy.port, timeout=600))

    front.sleep(1.1)
    # This is in every command.
    proxy.lose_reply_to = b"\r\n"
    assert front.do(lock.guarded("INCR", "count")) == 1
    assert proxy.lose_reply_to is None

    # On a busy machine, a second may pass between any two steps.
    monkeypatch.setattr(guarded_command, "IDLE", 600)
    pings = proxy.count(b"PING")
    assert front.do(lock.guarded("INCR", "count")) == 2
    assert proxy.count(b"PING") == pings
    front.leave(lock)


@one_of_each
def test_a_guarded_write_replaces_a_silent_connection_although_the_client_has_no_timeout(front, proxy, one_server):
    if not one_server.guards:
        pytest.skip("this server has no LOCK.GUARD")
    lock = front.enter(redislock.Lock(front.client(proxy.port, socket_timeout=None), "orders:42", timeout=600))

    proxy.silence()
    front.sleep(1.1)
    assert front.do(lock.guarded("INCR", "count")) == 1

    # This is over before the PING's own limit, and the write must not follow later.
    proxy.silence()
    front.sleep(1.1)
    lock.retry_for = 0.5
    with pytest.raises(front.errors.TimeoutError):
        front.do(lock.guarded("INCR", "count"))

    front.sleep(2)
    lock.retry_for = None
    assert front.do(lock.guarded("INCR", "count")) == 2


@one_of_each
def test_a_lease_that_got_shorter_ends_in_time_although_the_reply_was_lost(front, proxy):
    told = []
    client = front.client(proxy.port, retry=None)
    lock = redislock.Lock(client, "orders:42", timeout=600, on_lost=lambda: told.append(1))
    front.do(lock.acquire())
    proxy.lose_reply_to = b"LOCK.RENEW"
    with pytest.raises(front.errors.ConnectionError):
        front.do(lock.extend(0.5, replace_ttl=True))
    front.until(lambda: told)
    assert lock.lost


@one_of_each
def test_a_renewal_that_hangs_is_sent_elsewhere(front, proxy, short):
    """A connection dies without a word; others can be made."""
    lock = front.lock(proxy.port)
    front.do(lock.acquire())
    proxy.silence()
    granted_until = lock.local.lease.until
    front.until(lambda: lock.local.lease.until > granted_until)
    assert not lock.lost


def test_the_drift_allowance_is_one_per_cent_and_two_milliseconds():
    assert _lease.sure_end(0, 10_000) == pytest.approx(9.898, abs=1e-6)


@one_of_each
@pytest.mark.parametrize("timeout", [None, 600])
def test_the_connection_of_a_session_is_never_idle(front, proxy, timeout):
    lock = front.lock(proxy.port, timeout=timeout, session=True)
    front.do(lock.acquire())
    binding = proxy.session()
    at_the_grant = len(binding.requests)
    front.until(lambda: b"PING" in binding.requests[at_the_grant:])
    front.do(lock.release())


@pytest.mark.parametrize("end", ["closed", pytest.param("silent", marks=pytest.mark.slow)])
@one_of_each
def test_a_session_gets_a_new_connection_if_the_last_one_has_ended(front, proxy, one_server, end, monkeypatch):
    # A try fails if its first lease ends before it is bound, and two seconds may pass on a busy machine.
    monkeypatch.setattr(_acquisition, "SHORT_TTL", 600_000)
    lock = front.lock(proxy.port, timeout=600, session=True)
    front.leave(front.enter(lock))
    old = proxy.session()
    old.silent = True
    if end == "closed":
        old.cut()

    assert front.do(lock.acquire(blocking=False))
    assert one_server.holders("orders:42")[0]["session"] == 1
    front.do(lock.release())


@one_of_each
def test_a_new_session_follows_a_client_whose_address_leads_to_another_server(front, proxy):
    client = front.client(proxy.port)
    first = redislock.Lock(client, "first", timeout=600, session=True)
    assert front.do(first.acquire())
    with Server(VERSIONS[0]) as other:
        proxy.target = other.port
        proxy.links[0].cut()
        second = redislock.Lock(client, "second", timeout=600, session=True)
        assert front.do(second.acquire(blocking_timeout=60))
        assert other.holders("second")[0]["session"] == 1

        front.do(second.release())
        with pytest.raises(front.errors.exceptions.LockNotOwnedError):
            front.do(first.release())


def test_a_reply_that_a_failed_pipeline_left_behind_is_no_grant(front, one_server):
    one_server.admin.execute_command("LOCK.ACQUIRE", "orders:42", "rival", 600_000)
    one_server.admin.set("price", "unknown")
    client = front.client(one_server.port)
    client.set_response_callback("GET", lambda reply, **_: int(reply))
    lock = redislock.Lock(client, "orders:42", timeout=600)

    # The reply to INCR stays unread, and looks like the fencing token 1.
    with pytest.raises(ValueError, match="unknown"):
        front.do(client.pipeline(transaction=False).get("price").incr("visits").execute())
    assert not front.do(lock.acquire(blocking=False))

    one_server.admin.execute_command("LOCK.RELEASE", "orders:42", "rival")
    assert front.do(lock.acquire(blocking=False))


def test_a_closed_connection_hides_no_loss_from_the_release(front, proxy, one_server):
    if front.kind is redis.asyncio.Redis and redis.__version__ == "5.0.2":
        pytest.skip("this pool hands out closed connections, so the release may have been sent twice")

    lock = front.enter(front.lock(proxy.port, timeout=600))
    proxy.cut()
    one_server.admin.execute_command("LOCK.BREAK", "orders:42")
    with pytest.raises(front.errors.exceptions.LockNotOwnedError):
        front.leave(lock)


@pytest.mark.slow
@one_of_each
def test_all_sessions_share_one_connection_and_are_lost_with_it(front, proxy, one_server):
    client = front.client(proxy.port)
    told = []
    locks = [redislock.Lock(client, f"key:{n}", session=True, on_lost=lambda: told.append(1)) for n in range(20)]
    for lock in locks:
        assert front.do(lock.acquire())
    assert len({one_server.holders(lock.name)[0]["client"] for lock in locks}) == 1

    # Neither a release nor a dropped lock ends the others.
    front.do(locks.pop().release())
    del lock
    locks.pop()
    gc.collect()
    front.until(lambda: one_server.admin.dbsize() == 18)
    assert not any(lock.lost for lock in locks)

    # The server may end a silent connection, and the client would never hear of it.
    proxy.session().silent = True
    front.until(lambda: len(told) == 18)
    assert all(lock.lost for lock in locks)


@one_of_each
def test_a_session_that_is_over_leaves_no_connection(front, one_server):
    """One lock expires and is acquired again, another one is dropped."""
    # The background release of an earlier run may have opened that run's closed client again.
    name = uuid.uuid4().hex
    client = front.client(one_server.port, client_name=name)

    def only_the_clients_own_is_left():
        front.sleep(0.01)
        return [connection["name"] for connection in one_server.admin.client_list()].count(name) <= 1

    lock = redislock.Lock(client, "orders:42", session=True, timeout=0.5)
    for _ in range(2):
        assert front.do(lock.acquire())
        front.until(lambda: not one_server.holders("orders:42"))
    until(only_the_clients_own_is_left)
    lock = redislock.Lock(client, "orders:42", session=True)
    assert front.do(lock.acquire())
    del lock
    gc.collect()
    until(only_the_clients_own_is_left)


def test_a_guarded_command_needs_a_lock_and_replies_as_the_client_does(front, server):
    lock = front.lock(server.port, timeout=60)
    with pytest.raises(front.errors.exceptions.LockError):
        front.do(lock.guarded("INCR", "count"))
    front.do(lock.acquire())
    if not server.guards:
        with pytest.raises(front.errors.ResponseError):
            front.do(lock.guarded("INCR", "count"))
        return
    assert front.do(lock.guarded("INCR", "count")) == 1
    assert front.do(lock.guarded("HSET", "hash", "field", "value")) == 1
    assert front.do(lock.guarded("HGETALL", "hash")) == {b"field": b"value"}


def test_other_threads_can_look_after_the_lock(front, one_server):
    lock = front.lock(one_server.port, timeout=60)
    with pytest.raises(front.errors.exceptions.LockError, match="not been acquired"):
        lock.lost  # noqa: B018
    front.do(lock.acquire())
    seen = []
    thread = threading.Thread(target=lambda: seen.append((lock.lost, lock.fence)))
    thread.start()
    thread.join()
    assert seen == [(False, lock.fence)]
