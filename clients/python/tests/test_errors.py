"""A program can tell by the class whether to retry, and by the text which lock it has lost, and why."""

import pickle
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any

import pytest
import redis
from conftest import Front, one_of_each
from kit.paths import VERSIONS
from kit.proxy import Proxy
from kit.states import Group
from servers import Server

import redislock

KEY = "orders:42"
NOT_OWNED = f"Cannot release a lock that's no longer owned: '{KEY}'"


@pytest.fixture(scope="module", params=VERSIONS)
def quarantined(request: pytest.FixtureRequest) -> Iterator[Server]:
    with Server(request.param, settings=["quarantine", "yes", "quarantine-time", 600_000]) as server:
        yield server


@pytest.mark.parametrize(
    ("code", "kind"),
    [
        ("QUARANTINE", "TryAgainError"),
        ("NOREPLICAS", "TryAgainError"),
        ("BUSY", "TryAgainError"),
        ("MISCONF", "TryAgainError"),
        ("CLUSTERDOWN", "ClusterDownError"),
        ("OOM", "OutOfMemoryError"),
        ("NOPERM", "NoPermissionError"),
        ("ERR", "ResponseError"),
    ],
)
def test_only_a_transient_refusal_has_a_class_for_retries(front: Front, proxy: Proxy, code: str, kind: str) -> None:
    proxy.answers[b"LOCK.REENTER"] = [f"{{err = '{code} not now'}}"] * 100
    lock = front.lock(proxy.port, retry_for=0, blocking=False)

    with pytest.raises(front.errors.ResponseError, match="not now") as raised:
        front.do(lock.acquire())

    # Celery pickles the error of a task.
    copy = pickle.loads(pickle.dumps(raised.value))
    assert type(copy) is getattr(front.errors.exceptions, kind)
    assert str(copy) == str(raised.value)


@one_of_each
def test_a_wait_whose_mailbox_is_gone_asks_the_user_for_no_command(
    front: Front, caplog: pytest.LogCaptureFixture
) -> None:
    with Server(VERSIONS[0]) as old, Server(VERSIONS[0]) as new, Proxy(old.port) as address:
        old.call("LOCK.ACQUIRE", KEY, "rival", 600_000)
        waiter = front.start(front.lock(address.port, KEY, timeout=600).acquire)
        front.until(lambda: any(b"PENDING" in link.replies for link in address.links))

        # The address now leads to another server, as after a failover. Only the mailbox's connection breaks.
        address.target = new.port
        reader = next(link for link in address.links if b"LOCK.NEXT" in link.requests)
        reader.cut()
        front.until(lambda: "The wait for" in caplog.text)

        address.cut()
        assert front.result(waiter)

    assert "NOMAILBOX this server has no such mailbox" in caplog.text
    assert "LOCK.NEXT" not in caplog.text


@one_of_each
def test_a_holder_that_may_not_reclaim_is_not_told_to(front: Front) -> None:
    with ExitStack() as running:
        group = Group(running)
        lock = front.lock(group.primary.port, timeout=30, retry_for=0)
        assert front.do(lock.acquire(token="job-7"))

        with group.state("quarantine"), pytest.raises(front.errors.ResponseError, match=r"^QUARANTINE \d+") as raised:
            front.do(lock.reacquire())

    assert str(raised.value).endswith("so it can't confirm a lease")


@one_of_each
@pytest.mark.parametrize("wait", [0, 0.5])
def test_a_quarantine_ends_a_call_with_try_again(front: Front, quarantined: Server, wait: float) -> None:
    with pytest.raises(front.errors.exceptions.TryAgainError, match=r"^QUARANTINE \d+") as raised:
        front.do(front.lock(quarantined.port).acquire(blocking_timeout=wait))

    assert getattr(raised.value, "status_code", "QUARANTINE") == "QUARANTINE"


@one_of_each
def test_a_script_that_the_server_refuses_for_now_ends_with_try_again(front: Front, server: Server) -> None:
    lock = front.enter(front.lock(server.port, timeout=60, retry_for=0))
    lock.lua_reacquire = lock.redis.register_script("return redis.call('INCR', 'runs')")
    server.admin.config_set("min-replicas-to-write", 1)

    try:
        with pytest.raises(front.errors.exceptions.TryAgainError, match=r"^NOREPLICAS"):
            front.do(lock.reacquire())
    finally:
        server.admin.config_set("min-replicas-to-write", 0)


@one_of_each
def test_a_script_that_is_wrong_does_not_end_with_try_again(front: Front, server: Server) -> None:
    lock = front.enter(front.lock(server.port, timeout=60))
    lock.lua_reacquire = lock.redis.register_script("return redis.call('INCR', KEYS[1])")

    with pytest.raises(front.errors.ResponseError, match="WRONGTYPE") as raised:
        front.do(lock.reacquire())
    assert type(raised.value) is front.errors.ResponseError


def release_error(front: Front, lock: Any) -> str:
    with pytest.raises(front.errors.exceptions.LockNotOwnedError) as raised:
        front.do(lock.release())
    return str(raised.value)


def test_the_error_names_a_lock_that_was_broken(front: Front, one_server: Server) -> None:
    lock = front.enter(front.lock(one_server.port))
    one_server.call("LOCK.BREAK", KEY)

    assert release_error(front, lock) == f"{NOT_OWNED} is lost, since the server no longer has it"


@one_of_each
def test_the_error_names_a_timeout_that_is_over(front: Front, one_server: Server) -> None:
    lock = front.enter(front.lock(one_server.port, timeout=1))
    time.sleep(1.1)

    with pytest.raises(front.errors.exceptions.LockNotOwnedError, match=r"^Cannot extend .* its timeout is over$"):
        front.do(lock.extend(5))
    assert release_error(front, lock) == f"{NOT_OWNED} is lost, since its timeout is over"


@one_of_each
def test_the_error_names_renewals_that_have_failed(front: Front, proxy: Proxy) -> None:
    proxy.answers[b"\r\nGT\r\n"] = ["{err = 'NOREPLICAS not now'}"] * 1000
    lock = front.enter(front.lock(proxy.port, ttl=1))
    front.until(lambda: lock.lost)

    assert release_error(front, lock) == f"{NOT_OWNED} is lost, since no renewal got through in time"


@one_of_each
def test_the_error_keeps_the_first_cause(front: Front, proxy: Proxy) -> None:
    told: list[bool] = []
    lock = front.enter(front.lock(proxy.port, timeout=600, session=True, on_lost=partial(told.append, True)))
    proxy.session().cut()
    front.until(lambda: told)

    assert release_error(front, lock).startswith(f"{NOT_OWNED} is lost, since its session has ended")


def test_the_error_of_a_token_that_was_taken_over_blames_no_timeout(one_server: Server) -> None:
    with pytest.raises(redis.exceptions.LockNotOwnedError, match=r"the server no longer has it$"):
        redislock.Lock(one_server.admin, KEY, timeout=60).do_release("job-7")
