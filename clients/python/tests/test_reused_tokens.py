"""A release is repeated, and meanwhile the program locks again with the same token."""

import asyncio
import threading
from typing import Any

import pytest
from conftest import Front, cluster_clients, one_of_each
from kit.paths import VERSIONS
from kit.proxy import Proxy
from servers import Server

import redislock

KEY = "orders:42"
TOKEN = "worker-1"


def acquired(front: Front, client: Any, name: Any = KEY, token: Any = TOKEN, **options: Any) -> Any:
    lock = redislock.Lock(client, name, timeout=600, blocking_timeout=60, thread_local=False, **options)
    assert front.do(lock.acquire(token=token))
    return lock


def fail_to_release(front: Front, proxy: Proxy, lock: Any) -> None:
    """Begins an outage, which leaves the release to the background."""
    proxy.rejections = 10**9
    proxy.cut()

    lock.retry_for = 0
    with pytest.raises((front.errors.ConnectionError, front.errors.TimeoutError)):
        front.do(lock.release())


def end_outage(front: Front, proxy: Proxy, lock: Any) -> None:
    """Returns when the background has finished the releases of this lock's client."""
    proxy.rejections = 0
    front.until(lambda: not lock.redis.connection_pool._redislock.calls)


def fences(server: Server, key: str = KEY) -> list[object]:
    return [holder["fence"] for holder in server.holders(key)]


@one_of_each
@pytest.mark.parametrize("kind", ["exclusive", "shared", "generated", "taken over"])
def test_the_background_spares_the_next_lease(front, proxy, one_server, kind):
    client = front.client(proxy.port)
    old = acquired(front, client, token=None if kind == "generated" else TOKEN, shared=kind == "shared")
    token = old.local.token
    if kind == "taken over":
        old = redislock.Lock(client, KEY)
        old.local.token = token

    fail_to_release(front, proxy, old)
    one_server.call("LOCK.BREAK", KEY)

    # This client has another address for the server, spells the key differently, and never uses asyncio.
    new = acquired(front, one_server.admin, KEY.encode(), token, shared=kind == "shared")
    end_outage(front, proxy, old)

    assert fences(one_server) == [new.fence]


@one_of_each
def test_the_background_spares_a_grant_that_this_process_has_not_seen(front, proxy, one_server):
    old = acquired(front, front.client(proxy.port))
    fail_to_release(front, proxy, old)

    one_server.call("LOCK.BREAK", KEY)
    fence = one_server.call("LOCK.ACQUIRE", KEY, TOKEN, 600_000)
    end_outage(front, proxy, old)

    assert fences(one_server) == [fence]


@one_of_each
@pytest.mark.parametrize("has_locked_again", [True, False])
def test_a_second_call_of_release_ends_only_the_old_lease(front, proxy, one_server, has_locked_again):
    old = acquired(front, front.client(proxy.port))
    fail_to_release(front, proxy, old)

    expected = []
    if has_locked_again:
        one_server.call("LOCK.BREAK", KEY)
        new = acquired(front, one_server.admin)
        expected = [new.fence]

    proxy.rejections = 0
    old.retry_for = 60
    front.do(old.release())

    assert fences(one_server) == expected


@one_of_each
def test_the_next_request_keeps_its_queue_position(front, proxy, one_server):
    old = acquired(front, front.client(proxy.port))
    fail_to_release(front, proxy, old)
    one_server.call("LOCK.BREAK", KEY)
    one_server.call("LOCK.ACQUIRE", KEY, "rival", 600_000)

    first = front.start(lambda: front.lock(one_server.port, timeout=600).acquire(token=TOKEN))
    front.until(lambda: one_server.waiters(KEY) == 1)
    second = front.start(front.lock(one_server.port, timeout=600).acquire)
    front.until(lambda: one_server.waiters(KEY) == 2)
    end_outage(front, proxy, old)

    one_server.call("LOCK.RELEASE", KEY, "rival")
    assert one_server.holders(KEY)[0]["owner"] == TOKEN
    assert front.result(first)

    one_server.call("LOCK.RELEASE", KEY, TOKEN)
    assert front.result(second)


def test_the_old_lease_is_released_so_that_the_same_object_can_lock_again(front, proxy, one_server):
    lock = acquired(front, front.client(proxy.port))
    old_fence = lock.fence
    fail_to_release(front, proxy, lock)

    proxy.rejections = 0
    lock.retry_for = None
    assert front.do(lock.acquire(token=TOKEN))
    end_outage(front, proxy, lock)

    assert fences(one_server) == [lock.fence] != [old_fence]


@one_of_each
@pytest.mark.parametrize("other", ["server", "database", "prefix"])
def test_a_grant_of_the_same_name_elsewhere_does_not_end_the_release(front, proxy, one_server, other):
    class Prefixed(front.kind):
        def execute_command(self, name, key, *words, **options):
            return super().execute_command(name, f"shop:{key}", *words, **options)

    with Server(VERSIONS[0]) as second_server:
        clients = {
            "server": front.client(second_server.port),
            "database": front.client(one_server.port, db=1),
            "prefix": front.adopt(Prefixed(port=one_server.port)),
        }
        old = acquired(front, front.client(proxy.port))
        fail_to_release(front, proxy, old)

        new = acquired(front, clients[other])
        end_outage(front, proxy, old)

        assert not fences(one_server)
        assert front.do(new.owned())


@one_of_each
def test_the_other_keys_of_the_old_lock_are_released(front, proxy, one_server):
    old = acquired(front, front.client(proxy.port), ["before", KEY, "after"])
    fail_to_release(front, proxy, old)

    one_server.call("LOCK.BREAK", KEY)
    acquired(front, one_server.admin)
    end_outage(front, proxy, old)

    assert one_server.admin.keys() == [KEY]


@one_of_each
def test_a_user_who_may_not_read_tokens_releases_only_what_was_not_granted_again(front, proxy, one_server):
    one_server.call("ACL", "SETUSER", "no-fence", "on", ">secret", "~*", "+@all", "-lock.fence")
    client = front.client(proxy.port, username="no-fence", password="secret")
    for old in [acquired(front, client), acquired(front, client, "other")]:
        fail_to_release(front, proxy, old)

    one_server.call("LOCK.BREAK", KEY)
    new = acquired(front, one_server.admin)
    proxy.rejections = 0
    front.until(lambda: not fences(one_server, "other") and proxy.count(KEY.encode()))

    one_server.call("ACL", "SETUSER", "no-fence", "+lock.fence")
    end_outage(front, proxy, old)
    assert fences(one_server) == [new.fence]


@pytest.mark.parametrize("name", [KEY, [KEY, "other"]], ids=["one key", "two keys"])
def test_a_resend_by_the_client_spares_the_next_lease(front, proxy, one_server, name):
    granted = []

    class LockDuringBackoff(front.errors.backoff.NoBackoff):
        def compute(self, failures):
            granted.append(acquired(front, one_server.admin).fence)
            return 0

    retry = front.library.retry.Retry(LockDuringBackoff(), 1)
    client = front.client(proxy.port, retry=retry, retry_on_error=[front.errors.ConnectionError])
    old = acquired(front, client, name, retry_for=60)

    proxy.lose_reply_to = b"RELEASE"
    front.do(old.release())

    assert len(granted) == 1
    assert fences(one_server) == granted


@cluster_clients
def test_a_release_that_hangs_in_the_client_spares_the_next_lease(front, cluster):
    client = front.client(cluster[0].port, host="127.0.0.1")
    old = acquired(front, client)
    execute = client.execute_command
    may_go_on = threading.Event()
    hanging = []
    ended = []

    def hang(*command, **options):
        try:
            may_go_on.wait(60)
            return execute(*command, **options)
        finally:
            ended.append(command)

    async def hang_in_a_task(*command, **options):
        try:
            await asyncio.to_thread(may_go_on.wait, 60)
            return await execute(*command, **options)
        finally:
            ended.append(command)

    def hook(*command, **options):
        if command[0] != "LOCK.RELEASE":
            return execute(*command, **options)

        hanging.append(command)
        return (hang_in_a_task if front.is_async else hang)(*command, **options)

    client.execute_command = hook
    old.retry_for = 0
    with pytest.raises(front.errors.TimeoutError):
        front.do(old.release())

    # The second is that of the background, which has checked the token by then.
    front.until(lambda: len(hanging) >= 2)
    cluster[0].call("LOCK.BREAK", KEY)
    new = acquired(front, client)

    may_go_on.set()
    calls = getattr(client, f"_redislock_127.0.0.1:{cluster[0].port}").calls
    front.until(lambda: len(ended) == len(hanging) and not calls)
    assert fences(cluster[0]) == [new.fence]


@one_of_each
def test_a_release_that_succeeds_at_once_needs_one_command(front, proxy):
    lock = acquired(front, front.client(proxy.port))
    before = proxy.count(b"LOCK.")

    front.do(lock.release())
    assert proxy.count(b"LOCK.") == before + 1
