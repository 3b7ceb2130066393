"""Locks for unit tests that have no server.

>>> with redislock.testing.InMemoryLocks() as locks:
...     lock = client.lock("orders:42")
...     lock.acquire(), lock.fence
...     locks.lose("orders:42")
...     lock.lost
(True, 1)
True
"""

import asyncio
import math
import weakref
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any, ClassVar, TypeVar
from unittest import mock

from redis import ConnectionPool

from ._connecting.client_library import CommandName
from ._connecting.link import Call
from ._connecting.runtime_interface import Address, Command, Connection, Runtime
from ._connecting.server_state import Server
from ._holding.background_schedule import LinkWithKeeper
from ._holding.lease import Lease
from ._lock import Key, MakesLocks
from ._memory_table import Refusal, Table
from ._runtimes.tasks import TaskLink
from ._runtimes.threads import ThreadLink
from ._sync import Lock
from .asyncio import Lock as AsyncLock

__all__ = ["InMemoryLocks", "add_locks"]

Client = TypeVar("Client")

_encoder = ConnectionPool().get_encoder()


class InMemoryLocks:
    """During its `with` block, all locks of this package are kept in memory, whatever their client is.

    They are the real classes, so they take the same options and raise the same errors. They exclude one another
    across the threads and tasks of this process, and fencing tokens count from 1. `guarded` passes its command to the
    lock's client, which may be a mock.

    It is no server: all clients share one database, waiters are served in no order, deadlocks are not detected,
    `session` has no effect, and a replaced Lua script is an error.
    """

    def __init__(self) -> None:
        self.down = False
        """While this is true, calls raise the client's `ConnectionError`, and renewals fail."""

        self._table = Table()
        self._servers: dict[Runtime, Server] = {}
        # Each lease, with a function that tells its holder of a loss.
        self._leases: weakref.WeakKeyDictionary[Lease, Callable[[Lease, str], object]] = weakref.WeakKeyDictionary()
        self._patches = ExitStack()

    def __enter__(self) -> "InMemoryLocks":
        for lock_class, link_class in ((Lock, ThreadLink), (AsyncLock, TaskLink)):
            replacement = type("MemoryLink", (_MemoryLink, link_class), {"locks": self})
            self._patches.enter_context(mock.patch.object(lock_class, "_link_class", replacement))
        return self

    def __exit__(self, *_: object) -> None:
        self._patches.close()

    def lose(self, name: Key) -> None:
        """Takes a lock from all its holders. Their `lost` is true at once, and their `on_lost` is called.

        Raises `ValueError` if nobody holds it, so that a wrong name does not go unnoticed.
        """
        key = _encode(name)

        with self._table.mutex:
            holders = self._table.holders(key)
            if not holders:
                raise ValueError(f"Nobody holds the lock {name!r}")

            leases = [(lease, tell) for lease, tell in self._leases.items() if lease.owner in holders]
            holders.clear()

        for lease, tell in leases:
            if not lease.released and key in map(_encode, lease.link.keys):
                lease.lost = True
                # The holder's event loop may be closed.
                with suppress(RuntimeError):
                    tell(lease, "the test has taken it")


def add_locks(client: Client) -> Client:
    """Gives a client, such as a mock or one of fakeredis, the method `lock` of `redislock.Redis`, and returns it.

    >>> from unittest import mock
    >>> with redislock.testing.InMemoryLocks():
    ...     redislock.testing.add_locks(mock.Mock()).lock("printers", timeout=10, limit=2).acquire()
    True
    """
    patched: Any = client
    patched._lock_class = Lock
    patched.lock = partial(MakesLocks.lock, patched)
    return client


def _encode(word: object) -> bytes:
    return bytes(_encoder.encode(word))  # type: ignore[no-untyped-call]


class _MemoryLink(LinkWithKeeper):
    """Takes a lock's commands to the table in place of the client."""

    locks: ClassVar[InMemoryLocks]
    has_connections = False

    def __init__(self, client: Any, name: Any, retry_for: float | None):
        super().__init__(client, name, retry_for)
        self.pool = None

    def encode(self, word: object) -> bytes:
        return _encode(word)

    def server(self, runtime: Runtime | None = None) -> Server:
        return self.locks._servers.setdefault(self.runtime, Server(self.runtime, None, self.errors))

    def source(self) -> Any:
        return None

    def shares_client(self) -> bool:
        return True

    def retry_time(self, call: Call, error: Exception, outages: int) -> float:
        # A unit test of an outage is not to take seconds, unless it asks for that.
        return math.inf if call is Call.LIMITED_WAIT else self.retry_for or 0.0

    def may_have_run(self, name: CommandName, error: BaseException) -> bool:
        return not isinstance(error, self.errors.ConnectionError | self.errors.ResponseError)

    def keep(self, lease: Lease) -> None:
        super().keep(lease)

        tell: Callable[..., object] = self.keeper.lose
        if isinstance(self, TaskLink):
            tell = partial(asyncio.get_running_loop().call_soon_threadsafe, tell)

        with self.locks._table.mutex:
            self.locks._leases[lease] = tell

    async def connect(
        self, database: int | None = None, source: Any = None, address: Address | None = None
    ) -> Connection:
        raise self.errors.ConnectionError("Error connecting to the server: the test has taken it down")

    async def execute(self, command: Command, **options: object) -> Any:
        if self.locks.down:
            await self.connect()

        name, *words = command
        if name == "LOCK.GUARD":
            return await self._guard(*words)

        try:
            return self.locks._table.run(str(name), [_encode(word) for word in words])
        except Refusal as refusal:
            raise self.errors.ResponseError(str(refusal)) from None

    async def _guard(self, key: object, owner: object, *command: object) -> Any:
        if await self.execute(("LOCK.FENCE", key, owner, 0)) is None:
            raise self.errors.ResponseError("NOTHELD this owner does not hold the lock, and nothing was run")
        return await self.result(self.client.execute_command(*command))
