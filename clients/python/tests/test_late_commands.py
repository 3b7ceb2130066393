"""A renewal that the network delivers late, and a command of the background that bypasses the client."""

from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import Any

import pytest
from conftest import Front, one_of_each
from kit.proxy import Proxy
from servers import Server

import redislock

SHORT = 4
WAYS = ("resent", "several", "script", "token", "timeout")


@pytest.fixture
def proxies(one_server: Server) -> Iterator[dict[str, Proxy]]:
    """A proxy for each way. In a shared one, a fault could hit the background renewal of an earlier lock."""
    with ExitStack() as running:
        yield {way: running.enter_context(Proxy(one_server.port)) for way in WAYS}


def extended_after_an_unanswered_renewal(front: Front, proxy: Proxy, way: str, seconds: float = 600) -> Any:
    client = front.client(proxy.port)
    lock = redislock.Lock(client, [way, "other"] if way == "several" else way, timeout=SHORT, retry_for=60)
    proxy.lose_reply_to = b"EVALSHA" if way == "script" else b"RENEW"
    # A grant to a chosen token is confirmed by a renewal.
    assert front.do(lock.acquire(token="job-7" if way == "token" else None))

    if way == "script":
        lock.lua_reacquire = client.register_script(lock.LUA_REACQUIRE_SCRIPT)
    if way == "timeout":
        proxy.lose_reply_to = None
        proxy.links[-1].silent = True
        lock.retry_for = 0.3
    with suppress(front.errors.ConnectionError, front.errors.TimeoutError):
        front.do(lock.reacquire())

    lock.retry_for = 60
    assert front.do(lock.extend(seconds, replace_ttl=True))
    return lock


@one_of_each
@pytest.mark.parametrize("is_reachable", [True, False])
def test_a_late_renewal_ends_no_lease_that_the_holder_relies_on(front, proxies, one_server, is_reachable):
    locks = {way: extended_after_an_unanswered_renewal(front, proxy, way) for way, proxy in proxies.items()}
    if not is_reachable:
        for proxy in proxies.values():
            proxy.silent = True
            proxy.silence()

    for key, lock in locks.items():
        assert one_server.call("LOCK.RENEW", key, lock.local.token.decode(), SHORT * 1000) == lock.fence
    front.sleep(SHORT + 0.1)

    for key, lock in locks.items():
        assert lock.lost != is_reachable, key
        if is_reachable:
            assert 300_000 < one_server.admin.pttl(key) < 600_000, key
            front.do(lock.release())


@one_of_each
def test_such_a_lease_still_expires(front, proxy, one_server):
    left_alone = extended_after_an_unanswered_renewal(front, proxy, "resent", SHORT + 1)
    shortened = extended_after_an_unanswered_renewal(front, proxy, "token")
    assert front.do(shortened.extend(2, replace_ttl=True))

    front.until(lambda: one_server.admin.dbsize() == 0)
    assert left_alone.lost
    assert shortened.lost


@one_of_each
def test_a_refused_renewal_leaves_no_doubt(front, proxy):
    lock = front.enter(front.lock(proxy.port, timeout=60))
    proxy.answers[b"LOCK.RENEW"] = ["{err = 'QUARANTINE not now'}", "{err = 'READONLY not now'}"]

    assert front.do(lock.reacquire())
    assert front.do(lock.extend(600))
    assert not lock.local.lease.needs_renewal()


@one_of_each
@pytest.mark.parametrize(("prefix", "is_taken_over"), [("shop:", False), ("shop:", True), ("", False)])
def test_a_private_release_ends_only_its_own_lease(front, proxy, one_server, prefix, is_taken_over):
    class Prefixed(front.kind):
        is_exhausted = False
        failures = 0

        def execute_command(self, name, key, *words, **options):
            if self.is_exhausted:
                self.failures += 1
                raise front.errors.ConnectionError("Too many connections")
            return super().execute_command(name, prefix + key, *words, **options)

    client = front.adopt(Prefixed(port=proxy.port))
    lock = redislock.Lock(client, "orders:42", timeout=600)
    assert front.do(lock.acquire(token="job-7"))
    if is_taken_over:
        lock = redislock.Lock(client, "orders:42", timeout=600)
        lock.local.token = "job-7"
    if prefix:
        assert one_server.call("LOCK.ACQUIRE", "orders:42", "job-7", 600_000)

    client.is_exhausted = True
    lock.retry_for = 0
    with pytest.raises(front.errors.ConnectionError):
        front.do(lock.release())

    if prefix:
        # The background has tried the private connection when it comes back to the client.
        front.until(lambda: client.failures >= 3 or not one_server.holders("orders:42"))
        assert one_server.holders("orders:42")
        client.is_exhausted = False
    front.until(lambda: not one_server.holders(f"{prefix}orders:42"))
