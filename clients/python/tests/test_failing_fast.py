"""The program decides how long a call waits for a dead server. These tests count attempts, and measure no time."""

import threading
from functools import partial
from unittest import mock

import pytest
import redis
from conftest import one_of_each
from kit.paths import VERSIONS
from redis.backoff import ConstantBackoff, NoBackoff
from redis.retry import Retry
from servers import Server

import redislock


def calls_of(lock):
    """Each way to the server, for a lock that is held."""
    lock.lua_extend = lock.redis.register_script("return 1")
    requests = [partial(lock.acquire, blocking=False), lock.acquire]
    writes = [lock.reacquire, partial(lock.extend, 600), partial(lock.guarded, "INCR", "count"), lock.release]
    return [*requests, lock.locked, lock.owned, lock.holders, *writes]


@one_of_each
@pytest.mark.parametrize("setup", ["no retries", "short timeout", "retry_for"])
def test_a_try_makes_one_attempt_at_a_server_that_is_down(front, setup):
    retry = front.library.retry.Retry(NoBackoff(), 1)
    settings = {
        "no retries": {},
        "short timeout": {"retry": retry, "socket_connect_timeout": 0.9},
        "retry_for": {"retry": retry},
    }

    with Server(VERSIONS[0]) as server:
        client = front.adopt(front.kind.from_url(server.url, **settings[setup]))
        lock = front.enter(redislock.Lock(client, "orders:42", timeout=600, blocking_timeout=60))
        lock.blocking_timeout = None
        lock.retry_for = 0 if setup == "retry_for" else None

    pool = client.connection_pool
    front.do(pool.disconnect())

    tries = [partial(lock.acquire, blocking=False), lock.locked, lock.holders]
    for call in calls_of(lock) if setup == "retry_for" else tries:
        with (
            mock.patch.object(pool, "get_connection", wraps=pool.get_connection) as attempts,
            pytest.raises((front.errors.ConnectionError, front.errors.TimeoutError)),
        ):
            front.do(call())
        assert attempts.call_count == 1, call


@one_of_each
def test_a_client_that_fails_fast_outlasts_replies(front, proxy):
    client = front.adopt(front.kind.from_url(f"redis://127.0.0.1:{proxy.port}"))
    lock = redislock.Lock(client, "orders:42", timeout=600, sleep=0.01)
    replies = ["LOADING not now", "ERR max number of clients reached", "READONLY not now"]

    proxy.answers[b"LOCK.REENTER"] = [f"{{err = '{reply}'}}" for reply in replies for _ in range(2)]
    assert front.do(lock.acquire(blocking=False))


@one_of_each
def test_retry_for_ends_each_call_of_a_client_that_would_wait_for_ever(front, proxy, one_server):
    client = front.client(proxy.port, socket_timeout=None)
    lock = front.enter(redislock.Lock(client, "orders:42", timeout=600, thread_local=False))
    lock.retry_for = 0.05
    proxy.silent = True
    proxy.silence()

    for call in [partial(lock.acquire, blocking_timeout=0.05), *calls_of(lock)]:
        with pytest.raises(front.errors.TimeoutError):
            front.result(front.start(call))

    # The release goes on in the background, but nothing else does.
    proxy.silent = False
    proxy.cut()
    front.until(lambda: not one_server.holders("orders:42"))
    assert [proxy.count(word) for word in (b"LOCK.REENTER", b"LOCK.RENEW", b"LOCK.GUARD", b"EVALSHA")] == [0] * 4


@one_of_each
def test_a_retry_that_hangs_ends_with_the_default_time(front, proxy):
    def lock():
        client = front.client(proxy.port, socket_timeout=None, retry=None)
        front.do(client.ping())
        return redislock.Lock(client, "orders:42")

    calls = [lock().locked, lock().acquire]
    proxy.silent = True
    proxy.silence()
    outcomes = [front.start(call) for call in calls]
    front.until(lambda: proxy.count(b"orders:42") == 2)

    for link in [*proxy.links]:
        link.cut()
    for outcome in outcomes:
        with pytest.raises(front.errors.ConnectionError, match="last attempt"):
            front.result(outcome)


def test_calls_that_have_given_up_tie_up_few_connections(proxy):
    proxy.silent = True
    client = redis.Redis(port=proxy.port, socket_timeout=None, retry=None)

    for _ in range(60):
        with pytest.raises(redis.TimeoutError):
            redislock.Lock(client, "orders:42", retry_for=0.005).acquire(blocking=False)
    assert len(proxy.links) < 30


@one_of_each
def test_a_crowd_does_not_wait_for_the_clients_timeout_many_times(front, proxy):
    proxy.silent = True
    lock = redislock.Lock(front.client(proxy.port, socket_timeout=0.5, retry=None), "orders:42")

    for call in [front.start(lock.locked) for _ in range(64)]:
        with pytest.raises(front.errors.TimeoutError):
            front.result(call)
    assert len(proxy.links) < 64


def test_the_class_has_the_default(proxy, monkeypatch):
    monkeypatch.setattr(redislock.Lock, "retry_for", 60)
    proxy.rejections = 5

    with redis.Redis(port=proxy.port, retry=None) as client:
        assert not client.lock("orders:42", lock_class=redislock.Lock).locked()


@pytest.mark.parametrize("seconds", [-1, float("nan"), float("inf"), "5", True])
def test_retry_for_is_a_number_of_seconds(one_server, seconds):
    with pytest.raises((ValueError, TypeError), match="`retry_for` must"):
        redislock.Lock(one_server.admin, "orders:42", retry_for=seconds)


@pytest.mark.parametrize(
    ("settings", "is_in_caller"),
    [
        ({"socket_timeout": 4, "socket_connect_timeout": 1}, True),
        ({"socket_timeout": None}, False),
        ({"socket_timeout": 6}, False),
        ({"socket_timeout": 4, "socket_connect_timeout": 6}, False),
        ({"socket_timeout": 4, "retry": Retry(ConstantBackoff(10), 1)}, False),
    ],
)
def test_a_release_needs_no_worker_if_the_client_gives_up_in_time(one_server, settings, is_in_caller):
    threads = []

    with redis.Redis.from_url(one_server.url, **settings) as client:
        client.set_response_callback("LOCK.RELEASE", lambda reply: threads.append(threading.get_ident()) or reply)
        with redislock.Lock(client, "orders:42", timeout=600):
            pass

    assert (threads == [threading.get_ident()]) == is_in_caller
