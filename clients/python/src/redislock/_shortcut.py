"""The usual way of a request and a release: on an idle connection of the client's own pool.

For a client without hooks, that is all that its `execute_command` would do. Doing it here gives a release its time
limit without a thread, and makes a free lock cheap. Anything unusual, also an unknown pool, is left to the client.
"""

import os
from contextlib import nullcontext
from functools import cache
from typing import Any

from ._library import OLDEST, is_hooked, pool_arguments, records_metrics
from ._link import Link
from ._runtime import Command, Connection


class Shortcut:
    """One command on a connection that is borrowed from the client's pool."""

    def __init__(self, link: Link, pool: Any, connection: Connection):
        self._link = link
        self._pool = pool
        self._connection = connection

    @classmethod
    async def find(cls, link: Link) -> "Shortcut | None":
        """None if the client has hooks, or if it would have to connect or to wait for a connection."""
        if is_hooked(link.client) or getattr(link.client, "connection", None) is not None or records_metrics():
            return None

        pool = link.pool or link.source_or_none()
        try:
            idle = pool.pool.queue if hasattr(pool, "pool") else pool._available_connections
            raw = idle[-1]
            connection = link.keeper.connection_class(raw, link.errors)
            # A forked child must leave its parent's connections alone.
            is_ours = getattr(raw, "pid", None) in (None, os.getpid())
            is_bare = getattr(pool, "cache", None) is None and not is_hooked(raw, "send_command")
        except (AttributeError, IndexError):
            return None
        if not is_ours or not is_bare:
            return None

        shortcut = cls(link, pool, connection)
        if connection.is_open():
            return shortcut
        await shortcut._close_dead_connection()
        return None

    async def _close_dead_connection(self) -> None:
        """Older libraries would send on it. A release that may have been sent twice can't tell of a loss."""
        if self._take():
            try:
                await self._connection.close()
            finally:
                await self._give_back(is_taken=True)

    def client_would_resend(self) -> bool:
        """Whether the client is set up to try again after an error."""
        return self._link.pool is None or bool(getattr(self._connection.raw.retry, "_retries", True))

    async def call(self, command: Command, limit: float | None) -> Any:
        """Sends a command once. Waits for its reply as long as the client would, and `limit` seconds at most."""
        link = self._link
        pool = self._pool
        connection = self._connection

        is_taken = self._take()
        if not is_taken:
            connection.raw = await link.result(pool.get_connection(*pool_arguments(pool.__class__)))
        raw = connection.raw
        timeout = raw.socket_timeout

        try:
            # A pipeline that fails in a response callback leaves replies behind. One of them could pass for a grant.
            if await connection.has_unread_replies():
                await connection.close()

            return await connection.call(command, min(limit, timeout) if limit and timeout else limit or timeout)
        except BaseException as error:
            if not isinstance(error, link.errors.ResponseError):
                await connection.close()
            raise
        finally:
            connection.set_timeout(timeout)
            await self._give_back(is_taken)

    async def _give_back(self, is_taken: bool) -> None:
        if not is_taken or not self._put_back():
            await self._link.result(self._pool.release(self._connection.raw))

    def _take(self) -> bool:
        """Takes the connection as a plain pool would, which in its own way costs as much as the whole command."""
        pool = self._pool
        raw = self._connection.raw
        if not _is_plain(pool.__class__) or raw.credential_provider:
            return False

        with self._guard():
            idle = pool._available_connections
            if not idle or idle[-1] is not raw:
                return False
            pool._in_use_connections.add(idle.pop())
            return True

    def _put_back(self) -> bool:
        pool = self._pool
        raw = self._connection.raw
        with self._guard():
            if raw not in pool._in_use_connections or getattr(raw, "_should_reconnect", False):
                return False
            pool._in_use_connections.remove(raw)
            pool._available_connections.append(raw)
            return True

    def _guard(self) -> Any:
        # In an event loop nothing can come between two statements.
        lock = getattr(self._pool, "_lock", None)
        return nullcontext() if lock is None or hasattr(lock, "__aenter__") else lock


@cache
def _is_plain(pool_class: type) -> bool:
    return pool_class.__name__ == "ConnectionPool" and pool_class.__module__.partition(".")[0] in OLDEST
