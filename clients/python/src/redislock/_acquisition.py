"""How a lock is acquired.

1. Ask through the program's client. A free lock is granted, and that is all.
2. Otherwise ask again with the server's mailbox, and sleep until its reader brings the outcome.
3. If the grant is for a shorter lease than the program wants, or for an unknown one, renew it.

After a transient error the steps begin again, with the same owner, so nothing counts twice. An acquisition that fails
or is cancelled withdraws whatever the server may still have of it.
"""

import math
import random
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ._blocks import owners_in_blocks
from ._clock import STALL, now
from ._closing import was_closed_since
from ._lease import Lease
from ._library import CommandName, code_of, is_hooked
from ._link import Server, confirms
from ._mailbox import AskAgain, Grant, Waiter, join_mailbox
from ._origin import new_owner
from ._runtime import Connection, Signal
from ._session import bind
from ._shortcut import Shortcut

# The longest lease that a waiter asks for, in milliseconds, so that a waiter that dies blocks no key for hours.
WAITING_TTL = 30_000
# The first lease where nobody could release a grant whose reply is lost, in milliseconds.
SHORT_TTL = 2_000
# The longest pause before asking again, in seconds.
PAUSE = 1.0
# So many grants that are over when they arrive end an acquisition with an error.
LATE = 5
# How long an acquisition waits to hear from Sentinel, in seconds.
SENTINEL_PATIENCE = 0.25
# What is longer than the server can count is a wait without limit, in seconds.
_ENDLESS = 1e12
_PENDING = ("PENDING", b"PENDING")


class Deadlock(Exception):
    """The wait would have closed a cycle through the caller's `with` blocks. The text names the cycle."""


class Acquisition:
    """One call of `acquire`.

    An owner that was made for it names only this hold, so requests can be repeated, and all that it may have been
    granted can be released. An owner that the program chose may hold the lock elsewhere. It is refused then, and a
    grant whose reply is lost is left to expire.
    """

    # How many requests may have left a grant or a queue position in the server.
    _open_requests = 0
    # Whether a grant has arrived that is not confirmed yet.
    _has_grant = False
    _late_grants = 0
    _is_retry = False
    _has_failed_to_bind = False
    _names_blocks = False
    # Whether closing the client would stop this acquisition, and whether it has.
    _is_stoppable = False
    _is_stopped = False
    # The latest waiter, and the one before it if that has lost its mailbox.
    _waiter: Waiter | None = None
    _displaced: Waiter | None = None
    # The connection of a wait without a mailbox.
    _blocked: Connection | None = None
    # What wakes the acquisition, and its thread or task. Only an acquisition that waits has them.
    _signal: Signal
    _task: object

    def __init__(self, lease: Lease, mode: tuple[object, ...], session: bool, deadline: float):
        self._lease = lease
        self._link = lease.link
        self._mode = mode
        self._session = session
        self._deadline = deadline
        self._began = now()
        # These leases are short until a renewal has confirmed them.
        self._first_ttl = min(lease.ttl, SHORT_TTL) if session or lease.chosen else lease.ttl

    async def run(self, pause: float, keep: Callable[[Lease], None]) -> bool:
        """Acquires the lock before the deadline and calls `keep`, or leaves nothing behind in the server."""
        is_kept = False
        try:
            if await self._acquire(pause):
                keep(self._lease)
                is_kept = True
            return is_kept
        finally:
            try:
                self._pass_turn()
                if not is_kept and self._open_requests:
                    await self._withdraw()
            finally:
                if self._is_stoppable:
                    self._link.keeper.closing.remove(self._link.client, self)

    async def _acquire(self, pause: float) -> bool:
        """False only if the server's last word was that somebody else has the lock."""
        while True:
            try:
                grant = await self._get_grant()
                if grant is not None and await self._confirm(grant):
                    return True
                if grant is None and now() >= self._deadline:
                    return False
            except Exception as error:
                if self._is_stopped or not self._should_ask_again(error):
                    raise
                self._link.server().warn("The wait for %r was interrupted, and goes on: %s", self._link.name, error)

            await self._pause(min(pause, PAUSE) * random.uniform(0.5, 1))
            pause = max(2.0 * pause, 0.001)
            self._is_retry = True

    def _should_ask_again(self, error: Exception) -> bool:
        # The next request through the client shows whether the trouble lasts. After the deadline it doesn't wait.
        if isinstance(error, AskAgain):
            return True
        if now() >= self._deadline or not self._link.is_transient(error):
            return False
        # A wait without limit raises the client's errors, as in redis-py, or nobody would ever see them.
        return self._deadline < math.inf or code_of(error) == "QUARANTINE"

    async def _get_grant(self) -> Grant | None:
        """Asks, and waits if need be. None is a refusal."""
        server = self._link.server()
        if server.sentinel_due < math.inf:
            await self._link.follow_sentinel(server, SENTINEL_PATIENCE)

        try:
            if not self._may_queue_at_once(server):
                grant = await self._request(server, self._first_ttl)
                if isinstance(grant, Grant):
                    return grant
                if now() >= self._deadline:
                    return None
            return await self._wait()
        except self._link.errors.ResponseError as error:
            return self._interpret(error)

    def _may_queue_at_once(self, server: Server) -> bool:
        """With an open mailbox, one request does for a free lock and for a held one."""
        mailbox = server.mailbox
        if mailbox is None or mailbox.name is None:
            return False
        return self._lease.ttl <= WAITING_TTL and now() < self._deadline

    def _interpret(self, error: Exception) -> Grant | None:
        """Raises the error, unless it stands for a grant or a refusal."""
        code = code_of(error)
        if code == "HELD":
            self._pass_turn()
            if self._lease.chosen and not self._has_grant:
                return None
            self._open_requests += 1
            return Grant(fence=int(str(error).split()[1]))

        if code == "DEADLOCK":
            if self._names_blocks:
                raise Deadlock(str(error)) from None
            self._link.fail(str(error))
        raise error

    # Asking.

    def _command(self, ttl: int) -> list[object]:
        keys = self._link.keys
        owner = self._lease.owner
        if len(keys) > 1:
            return [CommandName("LOCK.MACQUIRE"), len(keys), *keys, owner, ttl]
        if self._lease.chosen:
            return [CommandName("LOCK.ACQUIRE"), keys[0], owner, ttl, *self._mode]
        # With HOLD 1, a request that is sent twice counts once.
        return [CommandName("LOCK.REENTER"), keys[0], owner, ttl, *self._mode, b"HOLD", b"1"]

    def _wait_option(self) -> list[object]:
        seconds = self._deadline - now()
        # 0 means without limit, so a short wait is never rounded down to it.
        return ["WAIT", 0 if seconds > _ENDLESS else max(1, math.ceil(seconds * 1000))]

    async def _request(self, server: Server, ttl: int, waiter: Waiter | None = None) -> Grant | Waiter | None:
        """Sends one request through the client. Returns the waiter if the outcome will be in its mailbox."""
        permit = await server.gate.enter(urgent=False, deadline=self._deadline)
        answered = False
        try:
            self._raise_if_stopped()
            command = self._command(ttl)
            if waiter is not None:
                command += [*self._wait_option(), "VIA", waiter.mailbox.name, waiter.number]
                if owners := owners_in_blocks(self._link):
                    command += ["HOLDING", len(owners), *owners]
                    self._names_blocks = True

            began = now()
            reply = await self._send(command)
            answered = True
        finally:
            server.gate.leave(permit, answered)

        if reply is None:
            self._open_requests -= 1
            return None
        if reply in _PENDING:
            return waiter
        return Grant(_fence_of(reply), began, ttl)

    async def _send(self, command: list[Any]) -> Any:
        """Runs a request, and keeps track of what may have reached the server."""
        link = self._link
        name: CommandName = command[0]
        # After trouble the client may hang, and a wait with a limit must end all the same.
        is_bounded = self._is_retry and self._deadline < math.inf

        self._open_requests += 1
        try:
            if is_bounded:
                return await link.within(max(0.0, self._deadline - now()) + STALL, link.execute(*command))
            return await self._execute(command)
        except BaseException as error:
            if isinstance(error, link.errors.ResponseError) or self._was_never_sent(name, error, is_bounded):
                self._open_requests -= 1
            else:
                self._note_lost_reply()
            raise
        finally:
            if name.sent > 1:
                self._open_requests += 1
                self._note_lost_reply()

    async def _execute(self, command: list[Any]) -> Any:
        link = self._link
        if shortcut := await Shortcut.find(link):
            try:
                return await shortcut.call(command, limit=None)
            except link.trouble:
                if not shortcut.client_would_resend():
                    raise
            except link.errors.ResponseError as error:
                if not link.is_transient(error) or not shortcut.client_would_resend():
                    raise link.explained(error) from None
                # Nothing has changed. The client may follow a redirection.
                command[0].sent = 0
        return await link.execute(*command)

    def _was_never_sent(self, name: CommandName, error: BaseException, is_bounded: bool) -> bool:
        if name.sent or (is_bounded and not isinstance(error, self._link.errors.ConnectionError)):
            return False
        # A hook may have replaced the name that counts.
        return not is_hooked(self._link.client) or "connecting to" in str(error)

    def _note_lost_reply(self) -> None:
        # A repeated release could end the next lease of an owner that the program chose.
        if not self._lease.chosen:
            self._lease.gave_up = now()

    # Waiting.

    async def _wait(self) -> Grant | None:
        """Waits in the server's queue."""
        self._become_stoppable()
        waiter = join_mailbox(self._link, self._signal)
        if waiter is None:
            return await self._wait_blocking()

        self._waiter = waiter
        try:
            return await self._wait_in_mailbox(waiter)
        except self._link.errors.ResponseError as error:
            if code_of(error) == "NOMAILBOX" or "unknown option" in str(error):
                # The client has reached another server than the reader. In a cluster that only means a moved slot.
                if self._link.pool is not None:
                    waiter.mailbox.end(error)
                raise AskAgain(str(error)) from None
            if code_of(error) == "QUEUEFULL" or (self._link.is_transient(error) and waiter.outcome is error):
                raise AskAgain(str(error)) from None
            raise
        finally:
            waiter.mailbox.leave(waiter)
            if isinstance(waiter.outcome, AskAgain):
                # A waiter that never got to queue again keeps its earlier turn.
                if self._displaced is None:
                    self._displaced = waiter
                else:
                    waiter.pass_turn()

    async def _wait_in_mailbox(self, waiter: Waiter) -> Grant | None:
        mailbox = waiter.mailbox
        if not await self._sleep_until(lambda: mailbox.name is not None or waiter.is_decided, self._deadline):
            # The time is over before the mailbox is open, so the refusal of the first request stands.
            return None
        if waiter.is_decided and now() < mailbox.server.no_mailbox_at + STALL:
            waiter.pass_turn()
            return await self._wait_blocking()

        if not waiter.is_decided:
            reply = await self._request(mailbox.server, min(self._first_ttl, WAITING_TTL), waiter)
            if not isinstance(reply, Waiter):
                return reply
            self._pass_turn()

        if not await self._sleep_until(lambda: waiter.is_decided, max(self._deadline, now()) + STALL):
            raise self._link.errors.TimeoutError("The server has not answered at the end of the wait")

        outcome = waiter.outcome
        if not isinstance(outcome, Grant | AskAgain):
            self._open_requests -= 1
        if isinstance(outcome, Exception):
            if "the lease ended before" in str(outcome):
                self._note_late_grant()
            raise outcome
        return outcome

    async def _wait_blocking(self) -> Grant | None:
        """The fallback without a mailbox: a blocking request on a connection of its own."""
        link = self._link
        database = await link.database()
        try:
            self._blocked = connection = await link.connect(database)
        except link.trouble as error:
            raise AskAgain(str(error)) from None

        try:
            self._raise_if_stopped()
            self._pass_turn()
            limit = None if self._deadline > _ENDLESS else max(0.0, self._deadline - now()) + STALL
            self._open_requests += 1
            reply = await connection.call(
                [*self._command(min(self._first_ttl, SHORT_TTL)), *self._wait_option()], limit
            )
        except Exception as error:
            self._raise_if_stopped()
            if link.is_transient(error) and not isinstance(error, link.errors.TimeoutError):
                raise AskAgain(str(error)) from None
            raise
        finally:
            self._blocked = None
            await connection.close()

        if reply is None:
            self._open_requests -= 1
            return None
        # Nobody knows when this lease began. The renewal through the client also shows that it is the right lock.
        return Grant(_fence_of(reply))

    async def _pause(self, seconds: float) -> None:
        """Waits before asking again. Those who lost their mailbox together ask in the order in which they queued."""
        self._become_stoppable()
        displaced = self._displaced
        if displaced is not None and not displaced.has_turn():
            await self._sleep_until(displaced.has_turn, self._deadline)
        else:
            await self._sleep_until(lambda: False, min(now() + seconds, self._deadline))

    def _pass_turn(self) -> None:
        if self._displaced is not None:
            self._displaced.pass_turn()
            self._displaced = None

    async def _sleep_until(self, condition: Callable[[], bool], deadline: float) -> bool:
        """False if the deadline comes first."""
        while True:
            self._raise_if_stopped()
            if condition():
                return True
            if now() >= deadline:
                return False
            await self._signal.wait(deadline - now())

    # Confirming.

    async def _confirm(self, grant: Grant) -> bool:
        """Makes a lease of a grant. False if it was over by the time it arrived."""
        lease = self._lease
        lease.fence = grant.fence
        self._has_grant = True
        if not self._link.shares_client():
            # The background can't ask this client later.
            await self._link.database()

        is_complete = grant.ttl > 0 and not self._session and self._has_full_ttl(grant)
        if is_complete and lease.confirm(grant.began, grant.ttl):
            return True

        began = now()
        reply = await self._bind() if self._session else await self._link.ask(*lease.renewal())
        if confirms(reply) and lease.confirm(began, lease.ttl):
            return True

        if len(self._link.keys) > 1 and not confirms(reply):
            # Some of the keys may still be held, and would refuse the next request.
            await self._begin_anew()
        self._has_grant = confirms(reply)
        self._note_late_grant()
        return False

    def _has_full_ttl(self, grant: Grant) -> bool:
        # The ttl of an outcome includes the time for which its read was blocked, so it says nothing about this.
        has_waited = self._waiter is not None and self._waiter.outcome is grant
        asked_for = min(self._first_ttl, WAITING_TTL) if has_waited else grant.ttl
        return asked_for == self._lease.ttl

    async def _bind(self) -> Any:
        try:
            return await bind(self._lease)
        except self._link.trouble as error:
            # The request may still arrive, and would bind this owner's next lease to a connection that is gone.
            await self._begin_anew()
            if self._has_failed_to_bind:
                raise
            # The connection may have died long ago, unnoticed. A new one gets a chance even without a wait.
            self._has_failed_to_bind = True
            raise AskAgain(str(error)) from None

    async def _begin_anew(self) -> None:
        """Goes on with a new owner, so that no late command for the old one can touch the next grant."""
        old = self._lease
        if old.chosen:
            return
        await self._withdraw()
        self._lease = Lease(self._link, new_owner(), old.ttl, old.renews, old.on_lost)
        self._open_requests = 0
        self._has_grant = False

    def _note_late_grant(self) -> None:
        self._late_grants += 1
        if self._late_grants >= LATE or now() >= self._deadline:
            self._link.fail(f"The timeout is too short: {self._lease.ttl} ms were over before the grant arrived")

    # Leaving.

    def stop(self) -> None:
        """Ends the wait, because the client closes."""
        self._is_stopped = True
        self._signal.set()
        if (blocked := self._blocked) is not None:
            blocked.hang_up()
        # A signal handler that closes the client can't wait for the thread that it has interrupted.
        if self._task == self._link.task():
            self._link.keeper.closing.remove(self._link.client, self)

    def _become_stoppable(self) -> None:
        if not self._is_stoppable:
            self._is_stoppable = True
            self._task = self._link.task()
            self._signal = self._link.keeper.signal()
            self._link.keeper.closing.add(self._link.client, self)
            self._is_stopped |= was_closed_since(self._link.client, self._began)
        self._raise_if_stopped()

    def _raise_if_stopped(self) -> None:
        if self._is_stopped:
            raise self._link.errors.ConnectionError(f"The client was closed during the wait for {self._link.name!r}")

    async def _withdraw(self) -> None:
        """Gives up the queue position, and releases a grant that crossed that; in the background if need be."""
        lease = self._lease
        link = self._link
        if lease.chosen and not self._has_grant:
            await self._leave_queue()
            return

        lease.until = now() + lease.ttl / 1000
        link.keeper.forget(lease)
        link.keeper.owe(lease)

        async def clean_up() -> None:
            for command in lease.clean_up():
                await link.holds(link.ask(*command))
            link.keeper.settle(lease)

        # The client may take much longer, and the caller wants to leave.
        with suppress(Exception):
            await link.within(1.0, clean_up())

    async def _leave_queue(self) -> None:
        """For an owner that may hold the lock elsewhere: a wait of a millisecond takes over its queue position."""
        waiter = self._waiter
        if waiter is None or waiter.is_decided or waiter.mailbox.name is None:
            return
        command = [*self._command(1), "WAIT", 1, "VIA", waiter.mailbox.name, waiter.mailbox.new_number()]
        with suppress(Exception):
            await self._link.within(1.0, self._link.ask(*command))


def _fence_of(reply: Any) -> int:
    """LOCK.REENTER replies with the number of holds and the fencing token, the other commands with the token."""
    fence: int = reply[-1] if isinstance(reply, list) else reply
    return fence
