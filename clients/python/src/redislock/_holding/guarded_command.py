"""Sends a guarded command. It must run once at most, so it bypasses the client, which would send it again."""

from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from .._clock import STALL, now
from .._connecting.client_library import CommandName, pool_arguments
from .._connecting.link import Link
from .._connecting.retries import repeat
from .._connecting.runtime_interface import Command
from .._connecting.server_state import PerServer

# A connection that has had no reply for so many seconds may have been closed without our noticing.
IDLE = 1.0
# How long the PING on such a connection may take, in seconds. The rest of the call's time is for a new connection.
PROBE = 2.0
# When the latest guarded commands were sent, by the id of the client's connection that each one used.
_guarded_at = PerServer(dict[int, float])


class GuardedCommand:
    """One call of `guarded`. Only the steps before the write are repeated after a transient error."""

    def __init__(self, link: Link, owner: bytes, inner: Command):
        self._link = link
        self._name = CommandName("LOCK.GUARD")
        self._inner = inner
        self._command = (self._name, link.keys[0], owner, *inner)
        self._is_written = False
        # Whether the client of a cluster may know the wrong node for the key.
        self._is_node_stale = False
        # Whether the next attempt is to avoid the client's connections.
        self._needs_new_connection = False

    async def run(self) -> Any:
        """Returns the reply, as the client would for the inner command."""
        link = self._link
        if not link.has_connections:
            return await link.ask(self._command)

        try:
            reply = await repeat(link, self._attempt, may_repeat=lambda _: not self._is_written)
        finally:
            self._name.cancel()

        callbacks = getattr(link.client, "response_callbacks", {})
        return callbacks[self._inner[0]](reply) if self._inner[0] in callbacks else reply

    async def _attempt(self, limit: float | None) -> Any:
        link = self._link
        work = self._send_to_cluster if link.pool is None else partial(self._send_through, link.pool)

        if getattr(link.client, "connection", None) is not None:
            # The client has a single connection, and may have selected another database than that of its pool.
            database = await link.database()
            if database is not None and database != int(link.pool.connection_kwargs.get("db", 0)):
                work = partial(self._send_privately, database)

        return await link.send(link.server().gate, work, limit)

    async def _send_to_cluster(self) -> Any:
        try:
            return await self._send_to_node()
        except self._link.errors.AskError:
            # The slot has moved, and nothing ran.
            self._is_written = False
            return await self._send_to_node()

    async def _send_to_node(self) -> Any:
        link = self._link
        if self._needs_new_connection:
            self._needs_new_connection = False
            return await self._send_privately(None)

        if self._is_node_stale:
            # The client learns of another node only from a command of its own.
            await link.execute((link.uncached("EXISTS"), link.keys[0]))
        self._is_node_stale = True

        source = link.source()
        if hasattr(source, "get_connection"):
            return await self._send_through(source)

        # A node of an asyncio client uses its connections in turn, so the retries replace all that were closed.
        # There is no time to do that for silent ones.
        try:
            await self._check_if_idle(source, lambda: link.within(PROBE, source.execute_command("PING")))
        except link.errors.TimeoutError:
            self._needs_new_connection = True
            raise

        # It connects and writes in one call.
        try:
            self._is_written = True
            return await source.execute_command(*self._command)
        except link.trouble as error:
            self._is_written = "connecting to" not in str(error)
            raise

    async def _send_through(self, pool: Any) -> Any:
        link = self._link
        raw = await link.result(pool.get_connection(*pool_arguments(pool.__class__)))

        try:
            await self._check_if_idle(raw, partial(self._ping, pool, raw))

            self._is_written = True
            await link.result(raw.send_command(*self._command))
            return await link.result(raw.read_response())
        finally:
            await link.result(pool.release(raw))

    async def _ping(self, pool: Any, raw: Any) -> None:
        """Closes the connection unless it replies in time. The pool hands it out next, and then connects it anew."""
        link = self._link
        limit = min(PROBE, pool.connection_kwargs.get("socket_timeout") or PROBE)
        await link.result(raw.send_command("PING", check_health=False))

        async def read_blocking() -> Any:
            return raw.read_response() if raw.can_read(timeout=limit) else None

        try:
            # In the caller's own thread, `can_read` would swallow the TimeoutError of a signal handler.
            reply = await (raw.read_response(timeout=limit) if link.is_async else link.within(STALL, read_blocking()))
            if reply is None:
                raise link.errors.TimeoutError(f"No reply to PING within {limit:.1f} seconds")
        except link.errors.ResponseError:
            raise
        except BaseException:
            await link.result(raw.disconnect())
            raise

    async def _check_if_idle(self, connection: object, ping: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Lets a dead connection fail on a PING, which can be sent again, and not on the write, which can't."""
        link = self._link
        server = link.server()
        guarded_at = _guarded_at[server]
        used_at = guarded_at.get(id(connection), 0.0)

        # A pool hands out the connection that it got back last. So the usual one has carried the other lock commands.
        is_usual = used_at == max(guarded_at.values(), default=0.0)
        if is_usual and getattr(link.client, "connection", None) is None:
            used_at = max(used_at, server.gate.answered_at)

        if now() - used_at >= IDLE:
            # Any reply shows that the connection works, so the user needs no ACL permission for this.
            with suppress(link.errors.ResponseError):
                await ping()

        # Other threads may be reading the map, so it is replaced and not changed.
        recent = {other: moment for other, moment in _guarded_at[server].items() if now() - moment < IDLE}
        _guarded_at[server] = recent | {id(connection): now()}

    async def _send_privately(self, database: int | None) -> Any:
        link = self._link
        connection = await link.connect(database)

        try:
            self._is_written = True
            return await connection.call(self._command, link.source().connection_kwargs.get("socket_timeout"))
        finally:
            await connection.close()
