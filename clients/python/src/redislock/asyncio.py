"""The lock and the client for asyncio. The examples are for `python -m asyncio`.

>>> async def work():
...     async with client.lock("orders:42", timeout=10, lock_class=redislock.asyncio.Lock) as lock:
...         return await lock.owned()
>>> await work()
True
"""

import asyncio
import math
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import suppress
from functools import update_wrapper
from types import FunctionType, MethodType, TracebackType
from typing import TYPE_CHECKING, Any, Literal, TypeVar, cast

import redis.asyncio.lock

from ._keeper import REST, Keeper
from ._lease import now
from ._link import SHORT, STALL, Connection, Link
from ._local import Ticket
from ._lock import LockLogic, MakesLocks

__all__ = ["Lock", "Redis"]

T = TypeVar("T")


class TaskConnection(Connection):
    """A connection of an event loop."""

    async def _send(self, data: bytes) -> None:
        # A timeout costs a task.
        self.raw.socket_timeout = None if self.raw.is_connected and len(data) < SHORT else STALL
        await self.raw.send_packed_command([data])

    async def read(self, limit: float | None) -> Any:
        self.raw.socket_timeout = limit
        return await self.raw.read_response(disconnect_on_error=False)

    async def close(self) -> None:
        await self.raw.disconnect(nowait=True)

    def fileno(self) -> int:
        writer = self.raw._writer
        return -1 if writer is None or writer.is_closing() else writer.get_extra_info("socket").fileno()


class TaskKeeper(Keeper):
    """Timers and tasks of one event loop."""

    def __init__(self) -> None:
        super().__init__()
        self._timer: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[Any]] = set()
        # A loop that shuts down closes the generators that were begun in it.
        self._end = self._close_at_the_end()
        with suppress(StopIteration):
            anext(self._end).send(None)

    async def _close_at_the_end(self) -> AsyncGenerator[None, None]:
        try:
            yield
        finally:
            # The loop has cancelled its tasks, but the timer may have started another one since.
            self._following = -math.inf
            if self._timer is not None:
                self._timer.cancel()
            await asyncio.gather(*(task for task in [*self._tasks] if task.cancel()), return_exceptions=True)
            for connections in [*self._idle]:
                await connections.clear()

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def call(self, notice: Callable[[], object]) -> None:
        asyncio.get_running_loop().call_soon(notice)

    def wake(self, moment: float) -> None:
        if moment < self._following:
            self._following = moment
            if self._timer is not None:
                self._timer.cancel()
            rest = min(max(moment - now(), 0), REST)
            self._timer = asyncio.get_running_loop().call_later(rest, self._tick)

    def _tick(self) -> None:
        following, self._following = self._following, math.inf
        self.wake(self.look() if now() >= following else following)


def keeper_of_loop() -> TaskKeeper:
    """The keeper of the running event loop. It refers to its loop, so only the loop keeps it, and both end together."""
    loop: Any = asyncio.get_running_loop()
    keeper: TaskKeeper | None = getattr(loop, "_redislock", None)
    if keeper is None:
        keeper = loop._redislock = TaskKeeper()
    return keeper


class TaskLink(Link):
    """A client for asyncio."""

    connection_kind = TaskConnection

    @property
    def keeper(self) -> Keeper:
        return keeper_of_loop()

    async def result(self, call: Any) -> Any:
        return await call

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def within(self, seconds: float, work: Coroutine[Any, Any, T]) -> T:
        task = keeper_of_loop().start(work)
        # asyncio would log an error that comes after the caller has left.
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        await asyncio.wait([task], timeout=seconds)
        if task.cancel():
            raise self.errors.TimeoutError(f"No reply within {seconds:.1f} seconds")
        return task.result()


class _ForCaller:
    """Gives the lease to the task that calls `acquire`, also if `wait_for` or `shield` runs it in another task.

    A coroutine function runs nothing at its call. This proxy does, and `inspect` and mocks take it for the function.
    """

    __class__: Any = FunctionType

    def __init__(self, acquire: Callable[..., Coroutine[Any, Any, bool]]):
        self._acquire = acquire
        update_wrapper(self, acquire)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._acquire, name)

    def __get__(self, lock: "Lock | None", kind: type | None = None) -> Any:
        return self if lock is None else MethodType(self, lock)

    def __call__(self, lock: "Lock", *args: Any, **options: Any) -> Coroutine[Any, Any, bool]:
        async def acquire(ticket: Ticket) -> bool:
            if granted := await self._acquire(lock, *args, **options):
                lock.local.keep(ticket, lock.local.hold())
            return granted

        return acquire(lock.local.begin())


class Lock(LockLogic, redis.asyncio.lock.Lock):
    """The lock for clients of asyncio. Arguments and methods are those of `redislock.Lock`; the methods are awaited.

    `on_lost` is called in the event loop, for example `asyncio.current_task().cancel`.

    >>> lock = redislock.asyncio.Lock(client, "printers", timeout=10, limit=2)
    >>> await lock.acquire()
    True
    """

    _link_class = TaskLink
    _deliver = staticmethod(lambda work: work)

    async def __aenter__(self) -> "Lock":
        self._enter(await self.acquire())
        return self

    async def __aexit__(
        self, exc_type: type[BaseException] | None, exc_value: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._leave(exc_value)

    async def acquire(
        self,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
        *,
        sleep: float | None = None,
    ) -> bool:
        """Takes the lock, and returns whether that worked within `blocking_timeout` seconds."""
        return await self._acquire(sleep, blocking, blocking_timeout, token)

    if not TYPE_CHECKING:
        acquire = _ForCaller(acquire)

    async def release(self) -> None:
        """Gives the lock back. Raises `LockNotOwnedError` when it was lost before."""
        await self._release()

    async def extend(self, additional_time: float, replace_ttl: bool = False) -> Literal[True]:
        """Adds seconds to what is left of the timeout, or puts them in its place."""
        self._check_timeout("extend")
        return cast("Literal[True]", await self.do_extend(additional_time, replace_ttl))

    async def reacquire(self) -> Literal[True]:
        """Lets the timeout begin anew."""
        self._check_timeout("reacquire")
        return cast("Literal[True]", await self.do_reacquire())

    async def locked(self) -> bool:
        """Whether anybody holds the lock."""
        return await self._locked()

    async def owned(self) -> bool:
        """Whether the server says that this lock is held here."""
        return await self._owned()

    async def guarded(self, *command: Any) -> Any:
        """Runs a command in the server if the lock is held at that instant, and returns its reply."""
        return await self._guarded(command)


class Redis(MakesLocks[Lock], redis.asyncio.Redis):  # type: ignore[misc]
    """redis-py's client for asyncio, whose `lock()` makes locks of this package.

    >>> client = redislock.asyncio.Redis.from_url(url)
    >>> await client.lock("printers", timeout=10, limit=2).acquire()
    True
    >>> await client.aclose()
    """

    _lock_class = Lock
