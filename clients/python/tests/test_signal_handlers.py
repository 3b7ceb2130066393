"""A signal handler can release a lock wherever it has interrupted its thread."""

import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import Any

import pytest
import redis
import valkey
from kit.proxy import Proxy
from kit.waiting import until
from servers import Server

import redislock

KEY = "orders:42"

blocking_clients = pytest.mark.parametrize("kind", [redis.Redis, valkey.Valkey], ids=["redis", "valkey"])


def interrupt_inside_mutex(call: Callable[[], object], function: str, handle: Callable[[], object]) -> None:
    """Makes the call, and sends it a signal while a function with this name holds a mutex."""
    has_run = []

    def handler(*_: object) -> None:
        has_run.append(True)
        handle()

    def watch(frame: FrameType, event: str, callee: Any) -> None:
        # The first container that such a function uses is guarded by its mutex.
        if event == "c_call" and frame.f_code.co_name == function and callee.__name__ in ("pop", "len"):
            sys.setprofile(None)
            signal.raise_signal(signal.SIGTERM)

    earlier = signal.signal(signal.SIGTERM, handler)
    sys.setprofile(watch)
    try:
        call()
    finally:
        sys.setprofile(None)
        signal.signal(signal.SIGTERM, earlier)
    assert has_run


@blocking_clients
@pytest.mark.parametrize("token", [None, "job-7"])
@pytest.mark.parametrize("timeout", [None, 2])
def test_a_handler_releases_while_its_thread_is_inside_the_pool(
    one_server: Server, kind: type, token: str | None, timeout: float | None
) -> None:
    with kind.from_url(one_server.url, socket_timeout=timeout) as client:
        lock = redislock.Lock(client, KEY, timeout=600)
        assert lock.acquire(token=token)

        interrupt_inside_mutex(client.ping, "get_connection", lock.release)
        assert not one_server.holders(KEY)

        # The command that was stuck must not end the token's next lease.
        assert lock.acquire(token=token)
        assert lock.owned()
        lock.release()


def test_a_handler_releases_while_its_thread_is_inside_this_package(one_server: Server) -> None:
    with redislock.Redis(port=one_server.port) as client:
        lock = client.lock(KEY)
        assert lock.acquire()

        interrupt_inside_mutex(client.lock("other").locked, "try_enter", lock.release)
        assert not one_server.holders(KEY)


def test_such_a_handler_learns_that_its_lock_was_lost(one_server: Server) -> None:
    with redislock.Redis(port=one_server.port) as client:
        lock = client.lock(KEY, timeout=600)
        assert lock.acquire()
        one_server.call("LOCK.BREAK", KEY)

        def release() -> None:
            with pytest.raises(redis.exceptions.LockNotOwnedError):
                lock.release()

        interrupt_inside_mutex(client.ping, "get_connection", release)


def test_such_a_handler_spares_the_lock_that_has_its_name_without_the_hooks_prefix(one_server: Server) -> None:
    class Prefixing(redis.Redis):
        def execute_command(self, name: str, key: str, *words: object, **options: object) -> Any:
            return super().execute_command(name, f"shop:{key}", *words, **options)

    one_server.call("LOCK.ACQUIRE", KEY, "job-7", 600_000)

    with Prefixing(port=one_server.port) as client:
        lock = redislock.Lock(client, KEY, timeout=600, retry_for=2)
        assert lock.acquire(token="job-7")

        def release() -> None:
            with suppress(redis.TimeoutError):
                lock.release()

        interrupt_inside_mutex(lambda: client.exists("stock"), "get_connection", release)
        until(lambda: one_server.admin.keys() == [KEY])


@pytest.mark.parametrize("delay", [0, 1])
def test_a_callback_of_the_client_releases_through_the_client(proxy: Proxy, one_server: Server, delay: float) -> None:
    with redislock.Redis(port=proxy.port) as client:
        lock = client.lock(KEY, timeout=600)
        assert lock.acquire()
        proxy.delay = delay

        client.transaction(lambda _: lock.release())

        assert not one_server.holders(KEY)
        assert b"LOCK.RELEASE" in proxy.links[0].requests


def test_a_callback_of_the_client_learns_of_a_loss_from_a_slow_server(proxy: Proxy, one_server: Server) -> None:
    with redislock.Redis(port=proxy.port) as client:
        lock = client.lock(KEY, timeout=600)
        assert lock.acquire()

        one_server.call("LOCK.BREAK", KEY)
        proxy.delay = 0.7

        with pytest.raises(redis.exceptions.LockNotOwnedError):
            client.transaction(lambda _: lock.release())


def test_a_subscriber_learns_of_a_loss_from_a_slow_server(proxy: Proxy, one_server: Server) -> None:
    with redislock.Redis(port=proxy.port) as client, one_server.admin.pubsub() as subscriber:
        lock = client.lock(KEY, timeout=600)
        assert lock.acquire()

        subscriber.subscribe(jobs=lambda _: lock.release())
        assert subscriber.get_message(timeout=30)

        one_server.call("LOCK.BREAK", KEY)
        one_server.call("PUBLISH", "jobs", "done")
        proxy.delay = 0.7

        with pytest.raises(redis.exceptions.LockNotOwnedError):
            subscriber.get_message(timeout=30)
