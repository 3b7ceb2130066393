"""Calls that wait for no lock outlast a short outage, and take only the replies that the commands promise."""

import pytest
import redis
from conftest import one_of_each
from redis.backoff import NoBackoff
from redis.retry import Retry

import redislock
from redislock._connecting import link as _link

LOADING = "{err = 'LOADING not now'}"
READONLY = "{err = 'READONLY not now'}"
QUEUED = "{ok = 'QUEUED'}"


@pytest.mark.parametrize("trouble", ["away", "errors"])
def test_each_call_outlasts_a_short_outage(front, proxy, one_server, trouble):
    lock = redislock.Lock(front.client(proxy.port, retry=None), "orders:42", timeout=600, sleep=0.01)
    calls = [
        (b"LOCK.REENTER", lambda: lock.acquire(blocking=False)),
        (b"LOCK.RENEW", lock.reacquire),
        (b"LOCK.RENEW", lambda: lock.extend(10)),
        (b"EXISTS", lock.locked),
        (b"LOCK.FENCE", lock.owned),
        (b"LOCK.RELEASE", lock.release),
    ]

    for word, call in calls:
        if trouble == "away":
            proxy.rejections = 3
            proxy.cut()
        else:
            proxy.answers[word] = [LOADING, READONLY, READONLY]

        assert front.do(call()) is not False
        assert not proxy.rejections
        assert not proxy.answers.get(word)
    assert not one_server.holders("orders:42")


@one_of_each
@pytest.mark.parametrize("call", ["reacquire", "release"])
def test_a_client_with_retries_sends_no_script_twice(front, proxy, one_server, call):
    retry = front.library.retry.Retry(NoBackoff(), 3)
    client = front.client(proxy.port, retry=retry, retry_on_error=[front.errors.ConnectionError])
    lock = front.enter(redislock.Lock(client, "orders:42", timeout=600))
    lock.lua_reacquire = lock.lua_release = client.register_script("return redis.call('INCR', 'runs')")
    front.do(lock.reacquire())

    proxy.lose_reply_to = b"EVALSHA"
    with pytest.raises(front.errors.ConnectionError, match="may have run"):
        front.do(getattr(lock, call)())
    assert one_server.admin.get("runs") == "2"


@one_of_each
@pytest.mark.parametrize("call", ["reacquire", "release"])
def test_a_replaced_script_is_repeated_only_if_it_has_not_begun(front, proxy, one_server, call):
    lock = front.enter(redislock.Lock(front.client(proxy.port, retry=None), "orders:42", timeout=600))
    setattr(lock, f"lua_{call}", lock.redis.register_script("return redis.call('INCR', 'runs')"))

    proxy.answers[b"EVALSHA"] = [LOADING, READONLY]
    front.do(getattr(lock, call)())
    assert one_server.admin.get("runs") == "1"

    lock.local.token = one_server.holders("orders:42")[0]["owner"]
    proxy.lose_reply_to = b"EVALSHA"
    with pytest.raises(front.errors.ConnectionError):
        front.do(getattr(lock, call)())
    assert one_server.admin.get("runs") == "2"


@one_of_each
def test_a_try_raises_a_quarantine(front, proxy):
    proxy.answers[b"LOCK.REENTER"] = ["{err = 'QUARANTINE not now'}"]
    lock = front.lock(proxy.port, timeout=600, blocking=False)
    with pytest.raises(front.errors.ResponseError, match="QUARANTINE"):
        front.do(lock.acquire())
    assert front.do(lock.acquire())


@one_of_each
def test_a_try_raises_an_error_that_lasts(front, proxy, monkeypatch):
    monkeypatch.setattr(_link, "STALL", 0.2)
    proxy.answers[b"LOCK.REENTER"] = [READONLY] * 1000
    lock = front.lock(proxy.port, timeout=600)
    with pytest.raises(front.errors.exceptions.ReadOnlyError):
        front.do(lock.acquire(blocking=False))

    proxy.answers.clear()
    assert front.do(lock.acquire(blocking=False))


@pytest.mark.skipif(not hasattr(Retry, "get_retries"), reason="this library does not tell its retries")
def test_a_client_whose_retries_are_off_fails_at_once(proxy):
    with redis.Redis(port=proxy.port, retry=Retry(NoBackoff(), 0)) as client:
        lock = redislock.Lock(client, "orders:42", timeout=600)
        proxy.answers[b"LOCK.REENTER"] = [READONLY]
        with pytest.raises(redis.ReadOnlyError):
            lock.acquire(blocking=False)
        assert lock.acquire(blocking=False)


def test_a_guarded_command_that_was_never_written_is_sent(front, proxy, one_server):
    if not one_server.guards:
        pytest.skip("this server has no LOCK.GUARD")
    client = front.client(proxy.port, retry=None)
    lock = front.enter(redislock.Lock(client, "orders:42", timeout=600))

    front.do(client.connection_pool.disconnect())
    proxy.rejections = 3
    assert front.do(lock.guarded("INCR", "count")) == 1

    proxy.lose_reply_to = b"LOCK.GUARD"
    with pytest.raises(front.errors.ConnectionError):
        front.do(lock.guarded("INCR", "count"))
    assert one_server.admin.get("count") == "2"


def test_a_connection_inside_multi_grants_nothing(front, one_server):
    client = front.client(one_server.port, single_connection_client=True)
    lock = redislock.Lock(client, "orders:42", timeout=600)

    front.do(client.execute_command("MULTI"))
    with pytest.raises(front.errors.InvalidResponse, match="QUEUED"):
        front.do(lock.acquire(blocking=False))

    front.do(client.execute_command("DISCARD"))
    assert front.do(lock.acquire(blocking=False))


@one_of_each
@pytest.mark.parametrize("names", ["orders:42", ["a", "b"]], ids=str)
@pytest.mark.parametrize(
    ("call", "word"), [("reacquire", b"RENEW"), ("owned", b"FENCE"), ("locked", b"EXISTS"), ("release", b"RELEASE")]
)
def test_another_reply_is_neither_a_yes_nor_a_loss(front, proxy, names, call, word):
    lock = front.enter(front.lock(proxy.port, names, timeout=600))
    proxy.answers[word] = [QUEUED]
    with pytest.raises(front.errors.InvalidResponse):
        front.do(getattr(lock, call)())

    assert not lock.lost
    assert front.do(getattr(lock, call)()) is not False
