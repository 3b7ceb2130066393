"""How a lock is acquired: at once, or after a wait in the server's line."""

import math
import random
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ._lease import Lease, now
from ._link import STALL, Connections
from ._origin import new_owner

# The lease that a waiter asks for, in milliseconds. It is renewed to its full length when the grant has arrived, so a
# grant that nobody hears ends soon.
UNHEARD = 2_000
# After so many seconds without a word a waiter asks again from another connection, and keeps its place.
PATIENCE = 60.0
# The longest pause between two tries while the server lets nobody wait, in seconds.
PAUSE = 1.0
# After so many grants that were over when they arrived, a wait without limit ends with an error.
LATE = 5
# What is longer than the server can count is a wait without limit, in seconds.
_ENDLESS = 1e12


class _Name(str):
    """The name of a command. A client hides its resends, but it encodes the name for each one."""

    sent = 0

    def encode(self, encoding: str = "utf-8", errors: str = "strict") -> bytes:
        self.sent += 1
        return str.encode(self, encoding, errors)


class Request:
    """One acquisition under way.

    An owner that was made for it names its hold, so that the command can be sent again, and everything that may have
    been granted can be given back. An owner that the caller chose may hold the lock elsewhere: it is refused then, and
    a grant that was not heard is left to end by time. One that was heard is this request's, and is renewed.
    """

    def __init__(self, lease: Lease, mode: tuple[object, ...], session: bool, chosen: bool):
        self._lease = lease
        self._link = lease.link
        self._mode = mode
        self._session = ("SESSION",) if session else ()
        self._chosen = chosen
        self._name = _Name("LOCK.ACQUIRE" if chosen else "LOCK.REENTER")
        self._unheard = min(lease.ttl, UNHEARD)
        # Whether a request went out whose answer nobody heard.
        self._unsure = False
        # Whether a grant was heard that a renewal is to confirm.
        self._heard = False
        self._late = 0

    def _command(self, ttl: int, wait: float | None) -> list[object]:
        command = [self._name, self._link.name, self._lease.owner, ttl, *self._mode]
        if wait is not None:
            # 0 means without limit, so a short wait is never rounded down to it.
            command += ["WAIT", 0 if wait > _ENDLESS else max(1, math.ceil(wait * 1000))]
        return command if self._chosen else [*command, b"HOLD", b"1"]

    async def run(self, end: float, pause: float, keep: Callable[[Lease], None]) -> bool:
        """Acquires the lock before `end` and calls `keep`, or leaves nothing behind in the server."""
        try:
            if await self._tries(end, pause):
                keep(self._lease)
                return True
        except BaseException as error:
            # A signal handler can raise anything, at any moment.
            interrupted = not isinstance(error, (self._link.errors.ResponseError, *self._link.trouble))
            if self._unsure or self._heard or interrupted:
                await self._withdraw()
            raise
        if self._unsure or self._heard:
            await self._withdraw()
        return False

    async def _tries(self, end: float, pause: float) -> bool:
        """Tries until `end`. A wait without limit raises each error, as in redis-py, or nobody would ever see it."""
        while True:
            try:
                if await self._at_once() or (now() < end and await self._in_line(end)):
                    return True
            except Exception as error:
                if not (now() < end < math.inf and self._link.may_pass(error)):
                    raise
            else:
                if now() >= end:
                    return False
            if self._late >= LATE and end == math.inf:
                self._link.fail(f"The timeout is too short: {self._lease.ttl} ms were over before each grant arrived")
            await self._link.sleep(max(0, min(min(pause, PAUSE) * random.uniform(0.5, 1), end - now())))
            pause = max(2.0 * pause, 0.001)

    async def _at_once(self) -> bool:
        """Tries without a wait, on the client's own connection."""
        if not (self._session or self._chosen):
            began = now()
            reply = await self._ask(self._lease.ttl)
            return reply is not None and await self._accept(reply[1], began)
        # These ask for a short lease. When its grant was heard, a renewal makes it a long one, and ties it.
        self._heard = self._heard or await self._ask(self._unheard) is not None
        if self._session:
            return self._heard and await self._on_line(None)
        began = now()
        return self._heard and await self._accept(await self._link.ask(*self._lease.renewal()), began)

    async def _ask(self, ttl: int) -> Any:
        """Asks through the client, and notes if one of its requests got no reply. None is a refusal."""
        self._name.sent = 0
        try:
            return await self._link.ask(*self._command(ttl, None))
        except BaseException as error:
            if not isinstance(error, self._link.errors.ResponseError):
                self._unsure = True
            elif str(error).startswith(("HELD", "QUARANTINE")):
                return None
            raise
        finally:
            self._unsure |= self._name.sent > 1
            # A repeated release could end the next lease of an owner that the caller chose.
            if self._unsure and not self._chosen:
                self._lease.gave_up = now()

    async def _in_line(self, end: float) -> bool:
        """Waits until `end`. Whatever goes wrong meanwhile, the next try on the client tells whether it lasts."""
        try:
            return await self._on_line(end)
        except self._link.errors.ResponseError as error:
            if str(error).startswith("DEADLOCK"):
                self._link.fail(str(error))
        except self._link.trouble:
            self._unsure = True
        return False

    async def _accept(self, fence: int | None, began: float) -> bool:
        """Takes a grant, unless it took so long to arrive that the lease is over, or may be."""
        if fence is not None:
            self._lease.fence = fence
            if self._lease.confirm(began, self._lease.ttl):
                return True
            await self._link.ask("LOCK.RELEASE", self._link.name, self._lease.owner, "ALL")
        self._heard = False
        self._late += 1
        return False

    async def _on_line(self, end: float | None) -> bool:
        """Waits on a connection of our own until `end`, which is None if the grant is there already.

        Nobody knows when the lease of a waiter began, so it is renewed at once, where the grant came from.
        """
        connections = self._link.connections()
        # An idle connection may have ended unnoticed. A wait finds that out and goes on, but a grant would lapse.
        self._connection = connections.new() if end is None else await connections.take()
        accepted = False
        try:
            if end is None or await self._hear(connections, end) is not None:
                self._heard = True
                began = now()
                await self._connection.send((*self._lease.renewal(), *self._session))
                accepted = await self._accept(await self._connection.read(STALL), began)
        except self._link.errors.ResponseError:
            await connections.keep(self._connection)
            raise
        except BaseException as error:
            await connections.drop(self._connection)
            if self._session and self._heard and not self._chosen and isinstance(error, self._link.trouble):
                await self._change_owner()
            raise
        if accepted and self._session:
            self._lease.tie = self._connection
        else:
            await connections.keep(self._connection)
        return accepted

    async def _hear(self, connections: Connections, end: float) -> Any:
        """Joins the line, and waits for the reply.

        A connection that stays silent may be dead without anybody having noticed. So the same request is sent on
        another one, which takes over the place in the line, and only then the first is left. Where no other can be
        had, the first is listened to again.
        """
        await self._connection.send(self._command(self._unheard, end - now()))
        # Waiters take the idle connections. The release needs one, too, or its thread would delay each hand-off.
        # A session keeps its connection for good, so each of its releases would have to connect.
        if not self._session:
            connections.opens_in = 1
        while True:
            try:
                return await self._connection.read(min(PATIENCE, max(0, end - now()) + STALL))
            except self._link.errors.TimeoutError:
                if now() >= end:
                    raise
            heir = await connections.take()
            try:
                await heir.send(self._command(self._unheard, end - now()))
            except BaseException as error:
                await heir.close()
                if isinstance(error, self._link.trouble):
                    continue
                raise
            silent, self._connection = self._connection, heir
            await silent.leave()

    async def _change_owner(self) -> None:
        """A tie without an answer may still run, and would end this owner's next lease with its connection."""
        await self._withdraw()
        old = self._lease
        self._lease = Lease(self._link, new_owner(), old.ttl, old.renews, old.on_lost)
        self._heard = False

    async def _withdraw(self) -> None:
        """Gives back what the server may have granted, and the place in its line; in the background if need be."""
        if self._chosen and not self._heard:
            return
        lease = self._lease
        lease.until = now() + lease.ttl / 1000
        self._link.keeper.owe(lease)
        if lease.tie is not None:
            await lease.tie.close()
        # To connect may take longer, and the caller wants to leave.
        with suppress(Exception):
            await self._link.within(1.0, self._link.once_on_ours(*lease.upkeep()))
            self._link.keeper.settle(lease)
