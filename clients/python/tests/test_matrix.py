"""Each method in each state of the server. The result is right or a transient error, and no lock is stranded."""

import inspect
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from typing import Any, NamedTuple

import pytest
import redis
from conftest import Front, one_of_each
from kit.server import Server
from kit.states import Group
from kit.waiting import until
from redis.exceptions import TryAgainError

import redislock

CHECK = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end "
# As redbeat's.
EXTEND = CHECK + "if redis.call('PTTL', KEYS[1]) < 0 then return 0 end return redis.call('PEXPIRE', KEYS[1], ARGV[2])"
RELEASE = CHECK + "return redis.call('DEL', KEYS[1])"


class Method(NamedTuple):
    call: Callable[[Any], Any]
    result: object
    is_held_before: bool = True
    is_held_after: bool = True
    extends: bool = False


def with_scripts(lock: Any) -> Any:
    lock.lua_extend = lock.redis.register_script(EXTEND)
    lock.lua_release = lock.redis.register_script(RELEASE)
    return lock


def with_session(lock: Any) -> Any:
    lock.session = True
    return lock


METHODS = {
    "try": Method(lambda lock: lock.acquire(blocking=False), True, is_held_before=False),
    "wait": Method(lambda lock: lock.acquire(blocking_timeout=60), True, is_held_before=False),
    "wait without limit": Method(lambda lock: lock.acquire(), True, is_held_before=False),
    "wait for several": Method(lambda lock: lock.acquire(), True, is_held_before=False),
    "token": Method(lambda lock: lock.acquire(token=lock.name), True, is_held_before=False),
    "session": Method(lambda lock: with_session(lock).acquire(), True, is_held_before=False),
    "locked": Method(lambda lock: lock.locked(), True),
    "owned": Method(lambda lock: lock.owned(), True),
    "owned of several": Method(lambda lock: lock.owned(), True),
    "holders": Method(lambda lock: lock.holders(), ["exclusive"]),
    "reacquire": Method(lambda lock: lock.reacquire(), True),
    "extend": Method(lambda lock: lock.extend(1200), True, extends=True),
    "extend several": Method(lambda lock: lock.extend(1200), True, extends=True),
    "extend by script": Method(lambda lock: with_scripts(lock).extend(1200), True, extends=True),
    "guarded": Method(lambda lock: lock.guarded("INCR", f"count:{lock.name}"), 1),
    "release": Method(lambda lock: lock.release(), None, is_held_after=False),
    "release several": Method(lambda lock: lock.release(), None, is_held_after=False),
    "release by script": Method(lambda lock: with_scripts(lock).release(), None, is_held_after=False),
    "end of a block": Method(lambda lock: leave(lock), None, is_held_after=False),
}

QUERIES_AND_RELEASES = {"locked", "owned", "owned of several", "holders", "release", "release several"}
RENEWALS = {"reacquire", "extend", "extend several", "extend by script"}
# For each state, the methods that succeed while it lasts.
STATES = {
    "quarantine": QUERIES_AND_RELEASES | RENEWALS | {"release by script"},
    "no_majority": QUERIES_AND_RELEASES,
    "restart": set(),
    "maxclients": set(),
    "full_memory": QUERIES_AND_RELEASES | RENEWALS,
    "switch": set(),
}


def leave(lock: Any) -> Any:
    return (lock.__aexit__ if inspect.iscoroutinefunction(lock.release) else lock.__exit__)(None, None, None)


def is_transient(front: Front, error: BaseException) -> bool:
    errors = front.errors.exceptions
    classes = (errors.ConnectionError, errors.TimeoutError, errors.ReadOnlyError, errors.OutOfMemoryError)
    return isinstance(error, classes) or str(error).startswith(("QUARANTINE", "NOREPLICAS", "READONLY"))


class Cell:
    """One method on a lock of its own. With `retry_for`, it must outlast the state unless it is never repeated."""

    def __init__(self, front: Front, client: Any, name: str, retry_for: float | None):
        self.front = front
        self.name = name
        self.method = METHODS[name]
        self.keys = [f"lock:{name}:{retry_for}:{number}" for number in range(2 if "several" in name else 1)]
        self.lock = redislock.Lock(client, self.keys if "several" in name else self.keys[0], 600, thread_local=False)

        if self.method.is_held_before:
            assert front.do(self.lock.acquire(blocking_timeout=60))
        self.lock.retry_for = retry_for

    def start(self) -> None:
        self.outcome = self.front.start(partial(self.method.call, self.lock))

    def judge(self, state: str, server: Server) -> None:
        if error := self.outcome.exception():
            # Other states can end in a short quarantine, too.
            is_sent_once = self.name == "guarded" or (self.name == "try" and str(error).startswith("QUARANTINE"))
            may_have_run = "script" in self.name and state == "switch"
            assert is_transient(self.front, error), f"{self.name}: {error!r}"
            assert self.lock.retry_for is None or is_sent_once or may_have_run, f"{self.name}: {error!r}"
        else:
            result = self.outcome.result()
            assert ([it.mode for it in result] if self.name == "holders" else result) == self.method.result, self.name
            assert not self.method.extends or min(server.call("PTTL", key) for key in self.keys) > 600_000, self.name

        if self.method.is_held_after and (self.method.is_held_before or not error):
            assert not self.lock.lost, self.name
            self.front.do(self.lock.release())


@pytest.fixture
def group() -> Iterator[Group]:
    with ExitStack() as stack:
        yield Group(stack)


@pytest.fixture
def client(group: Group) -> Iterator[redis.Redis]:
    with redis.Redis(port=group.primary.port, retry=None, socket_timeout=60) as client:
        yield client


@one_of_each
@pytest.mark.parametrize("state", STATES)
def test_every_method_works_in_every_state(front, group, state):
    # The rights that the manual has named for these methods.
    commands = "acquire reenter renew release next guard macquire mrenew mrelease info fence"
    rights = [f"+lock.{name}" for name in commands.split()]
    rights += ["+ping", "+exists", "+pttl", "+evalsha", "+script|load", "+incr"]
    login = {}
    if state != "restart":
        login = {"username": "orders", "password": "secret"}
        for server in (group.primary, group.replica):
            server.call("ACL", "SETUSER", "orders", "on", ">secret", "~*", *rights)

    client = front.client(group.proxy.port, **login)
    names = [name for name in METHODS if name != "guarded" or not group.is_redis_6]
    cells = [Cell(front, client, name, retry_for) for name in names for retry_for in (None, 60)]

    with group.state(state):
        for cell in cells:
            cell.start()

        front.sleep(1)
        front.until(lambda: all(cell.outcome.done() for cell in cells if cell.name in STATES[state]))

    front.until(lambda: all(cell.outcome.done() for cell in cells))

    for cell in cells:
        cell.judge(state, group.primary)
    front.until(lambda: not group.primary.call("KEYS", "lock:*"))


def test_a_quarantine_makes_nobody_a_holder(group, client):
    lock = partial(redislock.Lock, client, timeout=600, blocking_timeout=60)
    kept, broken, scripted, chosen = (with_scripts(lock(name)) for name in ("kept", "broken", "scripted", "chosen"))
    assert all([kept.acquire(), broken.acquire(), scripted.acquire(), chosen.acquire(token="job-7")])

    for name in ("broken", "scripted"):
        group.primary.call("LOCK.BREAK", name)
        assert lock(name).acquire()

    with group.state("quarantine"):
        assert kept.owned()
        assert kept.extend(600)

        assert not broken.owned()
        with pytest.raises(redis.exceptions.LockNotOwnedError):
            scripted.extend(600)

        # Another process may have released this token, in data that the server has lost.
        chosen.retry_for = 0
        for call in (chosen.owned, partial(chosen.extend, 600)):
            with pytest.raises((TryAgainError, redis.TimeoutError), match=r"^(QUARANTINE|NOREPLICAS|No reply)"):
                call()


def test_a_script_that_has_written_is_not_repeated(group, client):
    lock = redislock.Lock(client, "orders:42", timeout=600, blocking_timeout=60)
    lock.lua_extend = lock.redis.register_script("redis.call('INCR', 'runs') " + EXTEND)
    assert lock.acquire()
    assert lock.extend(600)

    with group.state("no_majority"), pytest.raises(TryAgainError, match=r"^NOREPLICAS.*has begun"):
        lock.extend(600)
    assert group.primary.call("GET", "runs") == "2"


def test_redbeat_ticks_without_a_majority_and_in_a_quarantine(group, client):
    from celery import Celery
    from celery.beat import Service
    from celery.signals import beat_init
    from redbeat import RedBeatScheduler

    app = Celery(broker="memory://")
    app.conf.update(redbeat_redis_url=group.primary.url, redbeat_redis_options={}, result_expires=None)
    app.redbeat_redis = redislock.Redis.from_url(group.primary.url, decode_responses=True)
    service = Service(app, scheduler_cls=RedBeatScheduler)
    scheduler = service.scheduler
    beat_init.send(sender=service)
    # On a busy machine the replica may need more than five seconds to return.
    scheduler.lock.retry_for = 60

    def lose_majority() -> None:
        with group.state("no_majority"):
            is_away.set()
            until(lambda: client.info("commandstats").get("cmdstat_evalsha", {}).get("calls", 0) >= 3)

    is_away = threading.Event()
    with ThreadPoolExecutor() as threads:
        outage = threads.submit(lose_majority)
        until(is_away.is_set)
        scheduler.tick()
        outage.result()

    with group.state("quarantine"):
        scheduler.tick()
        scheduler.close()
    assert not client.exists(scheduler.lock_key)
