"""Each method in each state of the server. The result is right or a transient error, and no lock is stranded."""

import inspect
import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple

import pytest
import redis
from conftest import Front, one_of_each
from kit.paths import VERSIONS
from kit.proxy import Proxy
from kit.resp import ServerError
from kit.waiting import until
from servers import Server

import redislock

SETTINGS = ("replicas", 1, "max-ttl", 3_600_000)
CHECK = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end "
# As redbeat's.
EXTEND = CHECK + "if redis.call('PTTL', KEYS[1]) < 0 then return 0 end return redis.call('PEXPIRE', KEYS[1], ARGV[2])"
RELEASE = CHECK + "return redis.call('DEL', KEYS[1])"


class Group:
    """A primary and its replica. Clients reach the primary through a proxy. Each state lasts for a `with` block."""

    def __init__(self, stack: ExitStack):
        self.primary = stack.enter_context(Server(VERSIONS[0], settings=SETTINGS))
        self.replication = stack.enter_context(Proxy(self.primary.port))
        follows = f"replicaof 127.0.0.1 {self.replication.port}"
        self.replica = stack.enter_context(Server(VERSIONS[0], config=follows, settings=SETTINGS))
        self.proxy = stack.enter_context(Proxy(self.primary.port))
        self.recover()

    def refusal(self) -> str | None:
        """The code of the error that a request for a free lock gets, if any."""
        try:
            self.primary.call("LOCK.ACQUIRE", os.urandom(8).hex(), "probe", 5000)
        except (ServerError, OSError) as error:
            return str(error).split()[0]
        return None

    def recover(self) -> None:
        def grants() -> bool:
            with suppress(ServerError):
                self.primary.call("LOCK.QUARANTINE", "END")
            return self.refusal() is None

        until(grants)

    @contextmanager
    def quarantine(self) -> Iterator[None]:
        self.replica.kill()
        self.replica.start()
        until(lambda: self.refusal() == "QUARANTINE")
        yield

    @contextmanager
    def no_majority(self) -> Iterator[None]:
        self.replication.rejections = 10**9
        self.replication.cut()
        until(lambda: self.refusal() == "NOREPLICAS")
        yield
        self.replication.rejections = 0

    @contextmanager
    def loading(self) -> Iterator[None]:
        # A server that loads answers its clients after so many bytes. Redis 6.2 has no setting for that.
        interval = "loading-process-events-interval-bytes"
        is_adjustable = bool(self.primary.call("CONFIG", "GET", interval))
        size, count = (1024, 300) if is_adjustable else (2**21, 40)

        self.primary.call("CONFIG", "SET", "rdbcompression", "no")
        for number in range(count):
            self.primary.admin.setrange(f"data:{number}", size, "x")

        self.primary.call("SAVE")
        self.primary.admin.close()
        self.primary.kill()

        self.primary.configure("key-load-delay 100000\n" + (f"{interval} {size}" if is_adjustable else ""))
        self.primary.spawn()
        until(lambda: self.refusal() == "LOADING")
        yield
        if is_adjustable:
            self.primary.call("CONFIG", "SET", "key-load-delay", 0)

    @contextmanager
    def maxclients(self) -> Iterator[None]:
        self.primary.admin.config_set("maxclients", 1)
        self.proxy.cut()
        yield
        self.primary.admin.config_set("maxclients", 500)

    @contextmanager
    def full_memory(self) -> Iterator[None]:
        self.primary.admin.config_set("maxmemory", 1)
        until(lambda: self.refusal() == "OOM")
        yield
        self.primary.admin.config_set("maxmemory", 0)

    @contextmanager
    def switch(self) -> Iterator[None]:
        self.replica.call("REPLICAOF", "NO", "ONE")
        self.primary.call("REPLICAOF", "127.0.0.1", self.replica.port)
        self.primary, self.replica = self.replica, self.primary
        yield
        self.proxy.target = self.primary.port
        self.proxy.cut()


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
    "loading": set(),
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
            assert not self.method.extends or min(map(server.admin.pttl, self.keys)) > 600_000, self.name

        if self.method.is_held_after and (self.method.is_held_before or not error):
            assert not self.lock.lost, self.name
            self.front.do(self.lock.release())


@pytest.fixture
def group() -> Iterator[Group]:
    with ExitStack() as stack:
        yield Group(stack)


@one_of_each
@pytest.mark.parametrize("state", STATES)
def test_every_method_works_in_every_state(front, group, state):
    # The rights that the manual has named for these methods.
    commands = "acquire reenter renew release next guard macquire mrenew mrelease info fence"
    rights = [f"+lock.{name}" for name in commands.split()]
    rights += ["+ping", "+exists", "+pttl", "+evalsha", "+script|load", "+incr"]
    login = {}
    if state != "loading":
        login = {"username": "orders", "password": "secret"}
        for server in (group.primary, group.replica):
            server.call("ACL", "SETUSER", "orders", "on", ">secret", "~*", *rights)

    client = front.client(group.proxy.port, **login)
    names = [name for name in METHODS if name != "guarded" or group.primary.guards]
    cells = [Cell(front, client, name, retry_for) for name in names for retry_for in (None, 60)]

    with getattr(group, state)():
        for cell in cells:
            cell.start()

        front.sleep(1)
        front.until(lambda: all(cell.outcome.done() for cell in cells if cell.name in STATES[state]))

    group.recover()
    front.until(lambda: all(cell.outcome.done() for cell in cells))

    for cell in cells:
        cell.judge(state, group.primary)
    front.until(lambda: not group.primary.admin.keys("lock:*"))


def test_a_quarantine_makes_nobody_a_holder(group):
    lock = partial(redislock.Lock, group.primary.admin, timeout=600, blocking_timeout=60)
    kept, broken, scripted, chosen = (with_scripts(lock(name)) for name in ("kept", "broken", "scripted", "chosen"))
    assert all([kept.acquire(), broken.acquire(), scripted.acquire(), chosen.acquire(token="job-7")])

    for name in ("broken", "scripted"):
        group.primary.call("LOCK.BREAK", name)
        assert lock(name).acquire()

    with group.quarantine():
        assert kept.owned()
        assert kept.extend(600)

        assert not broken.owned()
        with pytest.raises(redis.exceptions.LockNotOwnedError):
            scripted.extend(600)

        # Another process may have released this token, in data that the server has lost.
        chosen.retry_for = 0
        for call in (chosen.owned, partial(chosen.extend, 600)):
            with pytest.raises((redis.ResponseError, redis.TimeoutError), match=r"^(QUARANTINE|NOREPLICAS|No reply)"):
                call()


def test_a_script_that_has_written_is_not_repeated(group):
    lock = redislock.Lock(group.primary.admin, "orders:42", timeout=600, blocking_timeout=60)
    lock.lua_extend = lock.redis.register_script("redis.call('INCR', 'runs') " + EXTEND)
    assert lock.acquire()
    assert lock.extend(600)

    with group.no_majority(), pytest.raises(redis.ResponseError, match=r"^NOREPLICAS.*has begun"):
        lock.extend(600)
    assert group.primary.call("GET", "runs") == "2"


def test_redbeat_ticks_without_a_majority_and_in_a_quarantine(group):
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
        with group.no_majority():
            is_away.set()
            until(lambda: group.primary.calls("evalsha") >= 3)

    is_away = threading.Event()
    with ThreadPoolExecutor() as threads:
        outage = threads.submit(lose_majority)
        until(is_away.is_set)
        scheduler.tick()
        outage.result()

    with group.quarantine():
        scheduler.tick()
        scheduler.close()
    assert not group.primary.holders(scheduler.lock_key)
