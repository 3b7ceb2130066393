"""Closing a client first ends its waits, finishes its releases, and closes the private connections that are idle.

The libraries have no callback for that. So while a client has such work, its `close` or `aclose` is wrapped.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Protocol

from ._clock import STALL, now
from ._runtime import Runtime


class Work(Protocol):
    """Something that must end before its client closes."""

    def stop(self) -> None:
        """Begins to end the work, which calls `Closing.remove` when it is over."""


class _Command:
    """A command in flight, which ends by itself."""

    def stop(self) -> None:
        pass


class _Client:
    """The unfinished work of one client, and the wrapper of its close method."""

    def __init__(self, client: Any, method: str, wrap: Callable[[Any, Any], Any]):
        self.requests: set[Work] = set()
        self.connections: set[Work] = set()
        self._client = client
        self._method = method
        self._shadowed = getattr(client, "__dict__", {}).get(method)
        # A proxy of a client may take no attributes.
        with suppress(AttributeError):
            setattr(client, method, wrap(client, getattr(client, method)))

    def unwrap(self) -> None:
        with suppress(AttributeError):
            if self._shadowed is None:
                delattr(self._client, self._method)
            else:
                setattr(self._client, self._method, self._shadowed)


class Closing:
    """The unfinished work of all clients of one runtime."""

    def __init__(self, runtime: Runtime, method: str, wrap: Callable[[Any, Any], Any]):
        """`wrap(client, close)` makes the function that calls `finish(client)`, and then `close`."""
        self._runtime = runtime
        self._method = method
        self._wrap = wrap
        self._clients: dict[int, _Client] = {}

    def add(self, client: Any, work: Work, *, is_connection: bool = False) -> None:
        """Notes work of a client: a wait or a release, or else a private connection."""
        with self._runtime.mutex:
            known = self._clients.get(id(client))
            if known is None:
                known = self._clients[id(client)] = _Client(client, self._method, self._wrap)
            (known.connections if is_connection else known.requests).add(work)

    def remove(self, client: Any, work: Work) -> None:
        """Notes that work is over, if it was added."""
        with self._runtime.mutex:
            known = self._clients.get(id(client))
            if known is None:
                return
            known.requests.discard(work)
            known.connections.discard(work)
            if not known.requests and not known.connections:
                del self._clients[id(client)]
                known.unwrap()

    @contextmanager
    def delayed(self, client: Any) -> Iterator[None]:
        """Has the closing of the client wait for the end of this block."""
        command = _Command()
        self.add(client, command)
        try:
            yield
        finally:
            self.remove(client, command)

    async def finish(self, client: Any, close_connection_pool: bool | None = None) -> None:
        """Ends the work of a client that is about to close. Gives up when nothing has ended for a few seconds."""
        if close_connection_pool is None:
            close_connection_pool = getattr(client, "auto_close_connection_pool", True)

        # A client that was given its pool closes nothing, and other threads or tasks go on using it.
        if not close_connection_pool:
            return

        # An acquisition whose first request is still in flight sees this when it begins to wait.
        client._redislock_closed_at = now()

        if known := self._clients.get(id(client)):
            await self._finish(known.requests)
            await self._finish(known.connections)

    async def _finish(self, unfinished: set[Work]) -> None:
        stopped: set[Work] = set()
        fewest = len(unfinished)
        deadline = now() + STALL
        while unfinished and now() < deadline:
            with self._runtime.mutex:
                new = unfinished - stopped
            stopped |= new
            for work in new:
                work.stop()

            await self._runtime.sleep(0.005)
            if len(unfinished) < fewest:
                fewest = len(unfinished)
                deadline = now() + STALL


def was_closed_since(client: Any, moment: float) -> bool:
    """Whether the client was closed after this moment. A closed client can be used again."""
    closed_at: float = getattr(client, "_redislock_closed_at", -1.0)
    return closed_at >= moment
