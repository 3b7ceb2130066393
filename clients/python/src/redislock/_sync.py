"""The lock and the client for programs that block."""

import math
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from inspect import iscoroutinefunction
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, TypeVar, cast

import redis.lock
from redis import Redis as BlockingClient

from ._keeper import REST, Keeper
from ._lease import now
from ._link import SHORT, STALL, Connection, Link, after_fork
from ._lock import LockLogic, MakesLocks, logger
from .asyncio import Lock as AsyncLock

T = TypeVar("T")


def run(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine to its end in one go: what it awaits blocks, and never suspends."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise RuntimeError("a coroutine of the blocking front suspended")


def spawn(name: str, work: Callable[[], object]) -> threading.Thread:
    """Starts a thread that doesn't keep the process alive."""
    # Before Python 3.12 the start would hang.
    if sys.is_finalizing():
        raise RuntimeError("can't start a thread while Python shuts down")
    thread = threading.Thread(target=work, name=f"redislock-{name}", daemon=True)
    thread.start()
    return thread


class ThreadConnection(Connection):
    """A connection that blocks."""

    async def _send(self, data: bytes) -> None:
        if len(data) >= SHORT and self.raw._sock is not None:
            self.raw._sock.settimeout(STALL)
        self.raw.send_packed_command([data])

    async def read(self, limit: float | None) -> Any:
        # A change costs a system call.
        if self.raw._sock.gettimeout() != limit:
            self.raw._sock.settimeout(limit)
        return self.raw.read_response(disconnect_on_error=False)

    async def close(self) -> None:
        self.raw.disconnect()

    def fileno(self) -> int:
        socket = self.raw._sock
        return -1 if socket is None else socket.fileno()


class ThreadKeeper(Keeper):
    """One thread for the process, which does nothing that can hang. Requests get threads of their own."""

    def __init__(self) -> None:
        super().__init__()
        self._changed = threading.Condition(self._mutex)
        self._thread: threading.Thread | None = None

    def start(self, work: Coroutine[Any, Any, None]) -> threading.Thread:
        return spawn("request", lambda: run(work))

    def call(self, notice: Callable[[], object]) -> None:
        spawn("on-lost", notice)

    def wake(self, moment: float) -> None:
        with self._changed:
            if moment < self._following:
                self._following = moment
                self._changed.notify()
            if self._thread is None:
                self._thread = spawn("keeper", self._run)

    def _run(self) -> None:
        while True:
            with self._changed:
                while (rest := self._following - now()) > 0:
                    self._changed.wait(None if math.isinf(rest) else min(rest, REST))
                self._following = math.inf
            try:
                self.wake(self.look())
            except Exception:
                logger.exception("Looking after locks failed, and is tried again")
                self.wake(now() + REST)


_keeper = ThreadKeeper()


def _forget_parent() -> None:
    global _keeper
    _keeper = ThreadKeeper()


after_fork(_forget_parent)


class ThreadLink(Link):
    """A client that blocks."""

    connection_kind = ThreadConnection

    @property
    def keeper(self) -> Keeper:
        return _keeper

    async def result(self, call: Any) -> Any:
        return call

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def within(self, seconds: float, work: Coroutine[Any, Any, T]) -> T:
        outcome: Future[T] = Future()

        def finish() -> None:
            try:
                outcome.set_result(run(work))
            except Exception as error:
                outcome.set_exception(error)

        try:
            spawn("request", finish).join(seconds)
        except RuntimeError:
            # Programs release in `atexit` and `__del__`, where Python may start no thread.
            finish()
        if not outcome.done():
            raise self.errors.TimeoutError(f"No reply within {seconds:.1f} seconds")
        return outcome.result()


class Lock(LockLogic, redis.lock.Lock):
    """A lock on a Redis or Valkey server with the redislock module, used like redis-py's own `Lock`.

    >>> with client.lock("orders:42", timeout=10, lock_class=redislock.Lock) as lock:
    ...     lock.owned()
    True

    All arguments of redis-py's `Lock` mean what they mean there, but for these:

    - `timeout`: without one the lease is 30 seconds, and is renewed in the background until the lock is released or
      dropped. So a process that dies frees its locks. With one, nothing is renewed.
    - `sleep`: waiting happens in the server, first come, first served. This is only the first pause between two tries
      while the server lets nobody wait, and one second at most.

    These are new:

    - `shared`: whether others that ask for a shared lock may hold it at the same time.
    - `limit`: how many may hold it at the same time, at the most; implies `shared`.
    - `session`: whether the lease ends as soon as the connection of this process ends, not only by time.
    - `on_lost`: is called once, in a thread of its own, when the lock is lost before it was released.

    redis-py's `client.lock()` doesn't pass new arguments on. `redislock.Redis` does, and so does the class itself:

    >>> redislock.Lock(client, "printers", timeout=10, limit=2).acquire(blocking=False)
    True
    """

    _link_class = ThreadLink
    _deliver = staticmethod(run)

    # Type checkers are to know this class alone.
    if not TYPE_CHECKING:

        def __new__(cls, redis, *args, **options):
            """With a client of asyncio the lock is one of `redislock.asyncio`."""
            if isinstance(redis, BlockingClient) or not iscoroutinefunction(redis.execute_command):
                return super().__new__(cls)
            if cls is not Lock:
                raise TypeError("for a client of asyncio, derive from redislock.asyncio.Lock")
            return AsyncLock(redis, *args, **options)

    def __enter__(self) -> "Lock":
        self._enter(self.acquire())
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, exc_value: BaseException | None, traceback: TracebackType | None
    ) -> None:
        run(self._leave(exc_value))

    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
    ) -> bool:
        """Takes the lock, and returns whether that worked within `blocking_timeout` seconds.

        `token` is the name by which the server knows the holder; by default a new one for each call. While a token
        that you choose holds the lock, it is refused like any other.

        >>> lock = client.lock("orders:42", timeout=10)
        >>> lock.acquire(blocking_timeout=2)
        True
        >>> client.lock("orders:42", timeout=10).acquire(blocking=False)
        False
        """
        return run(self._acquire(sleep, blocking, blocking_timeout, token))

    def release(self) -> None:
        """Gives the lock back. Raises `LockNotOwnedError` when it was lost before.

        >>> lock = client.lock("orders:42", timeout=10)
        >>> lock.acquire()
        True
        >>> lock.release()
        >>> lock.locked()
        False
        """
        run(self._release())

    def extend(self, additional_time: float, replace_ttl: bool = False) -> Literal[True]:
        """Adds seconds to what is left of the timeout, or puts them in its place.

        >>> with client.lock("orders:42", timeout=10) as lock:
        ...     lock.extend(20), lock.extend(5, replace_ttl=True)
        (True, True)
        """
        self._check_timeout("extend")
        return cast("Literal[True]", self.do_extend(additional_time, replace_ttl))

    def reacquire(self) -> Literal[True]:
        """Lets the timeout begin anew.

        >>> with client.lock("orders:42", timeout=10) as lock:
        ...     lock.reacquire()
        True
        """
        self._check_timeout("reacquire")
        return cast("Literal[True]", self.do_reacquire())

    def locked(self) -> bool:
        """Whether anybody holds the lock.

        >>> client.lock("orders:42").locked()
        False
        """
        return run(self._locked())

    def owned(self) -> bool:
        """Whether the server says that this lock is held here.

        >>> client.lock("orders:42").owned()
        False
        """
        return run(self._owned())

    def guarded(self, *command: Any) -> Any:
        """Runs a command in the server if the lock is held at that instant, and returns its reply.

        Raises `LockNotOwnedError` if not, and then nothing ran. The command is sent once: after a `ConnectionError` or
        `TimeoutError` it may have run. Needs Redis 7.0 or later, or Valkey.

        >>> with client.lock("orders:42", timeout=10) as lock:
        ...     lock.guarded("INCR", "orders")
        1
        """
        return run(self._guarded(command))


class Redis(MakesLocks[Lock], redis.Redis):
    """redis-py's client, whose `lock()` makes locks of this package, for example in django-redis.

    >>> client = redislock.Redis.from_url(url)
    >>> with client.lock("printers", timeout=10, limit=2) as lock:
    ...     lock.lost
    False
    """

    _lock_class = Lock
