"""Looks after leases in the background: renews them, repeats releases, and tells of leases that are lost."""

import abc
import math
import os
import sys
import weakref
from collections import deque
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any

from ._clock import STALL, now
from ._lease import Lease
from ._library import code_of
from ._link import Link
from ._report import logger, measure, warn
from ._runtime import Command, Connection, Runtime, Signal
from ._server import Server

# The longest rest while something is held, in seconds: timers stand still while the machine is suspended.
REST = 1.0
# For so many seconds the network may still deliver a request that the client has given up.
STRAY = 60.0
# Each so many leases that are due together get a connection of the client's pool, as far as the gate allows.
LEASES_PER_CONNECTION = 16
# The end of a lease with a timeout. Programs let such leases expire on purpose, so that is not logged.
_EXPIRED = "its timeout is over"


class _Debt:
    """A release that the background has to send."""

    def __init__(self, keeper: "Keeper", lease: Lease):
        self.lease = lease
        self.is_client_closing = False
        self.is_client_closed = False
        self._keeper = keeper
        self._calls = lease.link.server().calls
        self._calls.add(lease.link.client, self)

    def let_client_close(self) -> None:
        """Closing the client does not wait for this release any longer."""
        self._calls.remove(self.lease.link.client, self)

    def stop(self) -> None:
        """The client closes, so this is the last chance to send the release through it."""
        self.is_client_closing = True
        self.lease.look_at = 0.0
        self._keeper.wake(0.0)


class _CommandInFlight:
    """A renewal or release of the background."""

    def stop(self) -> None:
        """The client closes. It waits for this command, which ends by itself."""


class Keeper(Runtime):
    """What is due, and when. The subclasses add what waits for that moment: a thread, or a timer of the event loop.

    Leases are held weakly: a program that drops a lock without releasing it ends its renewal.
    """

    def __init__(self) -> None:
        super().__init__()
        # Each lease with what warns if the program drops it.
        self._held: weakref.WeakKeyDictionary[Lease, weakref.finalize[Any, Lease] | None] = weakref.WeakKeyDictionary()
        self._owed: dict[Lease, _Debt] = {}
        # When `look` is called next.
        self._following = math.inf

    @abc.abstractmethod
    def wake(self, moment: float) -> None:
        """Sees to it that `look` is called at this moment, or earlier."""

    def watch(self, lease: Lease) -> None:
        """Looks after a lease from now on."""
        lease.context = copy_context()
        warns = lease.renews and lease.session is None
        with self.mutex:
            self._held[lease] = _warn_when_dropped(lease) if warns else None

        if lease.lost:
            self.lose(lease, "its session has ended")
        else:
            self.wake(lease.look_at)

    def owe(self, lease: Lease, pause: float = 0.0, at_once: bool = False) -> None:
        """Sends a release again until it is answered, or the lease is over."""
        lease.released = True
        lease.look_at = now() if at_once else now() + max(pause, lease.pace)
        with self.mutex:
            if lease not in self._owed:
                lease.context = copy_context()
                self._owed[lease] = _Debt(self, lease)
        self.wake(lease.look_at)

    def forget(self, lease: Lease) -> None:
        """Leaves a lease alone from now on."""
        with self.mutex:
            # A context keeps its lock's earlier leases alive.
            lease.context = Context()
            if warning := self._held.pop(lease, None):
                warning.detach()
            if debt := self._owed.pop(lease, None):
                debt.let_client_close()
        if lease.session is not None:
            lease.session.discard(lease)

    def settle(self, lease: Lease) -> None:
        """Ends the care for a lease whose release was answered.

        A request that the network delivers after that would take the lock for nobody. So the release is sent again for
        a while if there may be one. The pauses double, as they do between the network's own attempts.
        """
        age = now() - lease.gave_up
        if age < STRAY:
            self.owe(lease, age)
        elif lease in self._owed:
            self.forget(lease)

    def lose(self, lease: Lease, reason: str) -> None:
        """Notes that a lease is over, and tells its holder once. A holder that has released it has lost nothing."""
        with self.mutex:
            was_watched = lease in self._held
            self.forget(lease)
            if lease.released:
                return
            lease.lost = True
            report_end(lease, reason)

        if was_watched and lease.on_lost is not None:
            self.call(lease.on_lost)

    def look(self) -> float:
        """Does what is due, and returns when to look again."""
        moment = now()
        following = math.inf
        due: dict[tuple[Server, bool], list[Lease]] = {}

        with self.mutex:
            for lease in [*self._held, *self._owed]:
                until = max(lease.until, lease.gave_up + STRAY) if lease.released else lease.until
                if moment >= until:
                    self.lose(lease, "no renewal got through in time" if lease.renews else _EXPIRED)
                    continue
                following = min(following, until)

                # A lease with a timeout just ends.
                if not lease.released and not lease.renews:
                    continue
                # What is due soon goes along, so that many leases need few threads or tasks.
                if moment >= lease.look_at - lease.pace / 2:
                    lease.look_at = moment + 8 * lease.pace
                    due.setdefault((lease.link.server(), self._may_use_client(lease)), []).append(lease)
                following = min(following, lease.look_at)

        for (server, may_use_client), leases in due.items():
            self.start(self._tend(server, leases, may_use_client))
        return following

    def _may_use_client(self, lease: Lease) -> bool:
        debt = self._owed.get(lease)
        return lease.link.shares_client() and not (debt and debt.is_client_closed)

    async def _tend(self, server: Server, leases: list[Lease], may_use_client: bool) -> None:
        """Renews or releases leases of one server.

        The client may be of no help: its pool is exhausted, or it hangs on a dead connection. What it has not done
        after a sixth of the lease is sent on a private connection.
        """
        unanswered = dict.fromkeys(leases)
        limit = 5 * min(lease.pace for lease in leases)

        if may_use_client:
            await self._tend_through_client(server, unanswered, now() + limit)

        if unanswered:
            try:
                await self._tend_privately(server, unanswered, is_certain=not may_use_client)
            except Exception as error:
                _warn_of_failure(server, leases[0], error)

        for lease in [*unanswered]:
            self._try_again(lease)
        for lease in leases:
            debt = self._owed.get(lease)
            if debt is not None and debt.is_client_closing:
                debt.is_client_closed = True
                debt.let_client_close()

    async def _tend_through_client(self, server: Server, unanswered: dict[Lease, None], deadline: float) -> None:
        """With the setting `replicas` each renewal blocks its connection for a while, so many leases use several."""
        queue = deque(unanswered)
        count = min(server.gate.width, math.ceil(len(queue) / LEASES_PER_CONNECTION))
        signals = [self.signal() for _ in range(count)]

        for done in signals:
            self.start(self._work_off(server, queue, unanswered, deadline, done))
        for done in signals:
            await done.wait(max(0.0, deadline - now()))

    async def _work_off(
        self, server: Server, queue: deque[Lease], unanswered: dict[Lease, None], deadline: float, done: Signal
    ) -> None:
        """Tends leases of the queue one after the other, until the client fails."""
        while now() <= deadline:
            with self.mutex:
                if not queue:
                    break
                lease = queue.popleft()

            try:
                await self.in_context(lease.context, self._tend_one(server, lease))
            except (lease.link.errors.ResponseError, lease.link.errors.InvalidResponse) as error:
                _warn_of_failure(server, lease, error)
                self._try_again(lease)
            except Exception as error:
                _warn_of_failure(server, lease, error)
                break
            unanswered.pop(lease, None)
        done.set()

    async def _tend_one(self, server: Server, lease: Lease) -> None:
        link = lease.link
        await link.follow_sentinel(server)

        # A command that the closing of the client interrupts would open its pool again.
        command = _CommandInFlight()
        server.calls.add(link.client, command)
        try:
            # Another thread may have released the lease and closed the client.
            if not self._is_tended(lease):
                return

            began = now()
            is_release = lease.released
            if is_release:
                held = all([await lease.ask(release) for release in lease.clean_up()])
            else:
                held = await lease.renew(lease.renewal())
            self._note(lease, is_release, held, began)
        finally:
            server.calls.remove(link.client, command)

    async def _tend_privately(self, server: Server, unanswered: dict[Lease, None], is_certain: bool) -> None:
        """A private connection lacks the client's hooks, such as a key prefix. So a no from there proves little."""
        leases = [lease for lease in [*unanswered] if self._is_tended(lease)]
        if not leases:
            return

        connection = await leases[0].link.connect(server.database)
        try:
            began = now()
            releases = {lease for lease in leases if lease.released}
            upkeep = {lease: lease.clean_up() if lease in releases else [lease.renewal()] for lease in leases}
            replies = await _exchange(connection, upkeep)

            refused = [lease for lease in leases if lease.may_reclaim(replies[lease][0])]
            if reclaims := {lease: [lease.reclaim(lease.renewal())] for lease in refused}:
                replies |= await _exchange(connection, reclaims)
        finally:
            await connection.close()

        for lease, own in replies.items():
            errors = [reply for reply in own if isinstance(reply, Exception)]
            if failures := [error for error in errors if code_of(error) != "WRONGTYPE"]:
                _warn_of_failure(server, lease, failures[0])
                continue

            held = not errors and all(map(lease.is_held, upkeep[lease], own))
            if held or is_certain:
                self._note(lease, lease in releases, held, began)
                unanswered.pop(lease, None)

    def _is_tended(self, lease: Lease) -> bool:
        return lease in self._owed or lease in self._held

    def _try_again(self, lease: Lease) -> None:
        lease.look_at = now() + 2 * lease.pace
        self.wake(lease.look_at)

    def _note(self, lease: Lease, is_release: bool, held: bool, began: float) -> None:
        """Acts on the reply to a renewal or a release that was sent at `began`."""
        if is_release:
            self.settle(lease)
        elif lease.released or (held and began < lease.confirmed_at):
            return
        elif not held:
            self.lose(lease, "the server no longer has it")
        elif lease.is_lost() or not lease.confirm(began, lease.ttl):
            self.lose(lease, "no renewal got through in time")


class LinkWithKeeper(Link):
    """The link of a lock. Its runtime also looks after leases, which the layers below need not know."""

    @property
    @abc.abstractmethod
    def keeper(self) -> Keeper:
        """The keeper of this process, or of the caller's event loop."""

    @property
    def runtime(self) -> Runtime:
        return self.keeper


def report_end(lease: Lease, reason: str) -> None:
    """Reports once that a lease was released, or that it was lost for this reason."""
    granted_at, lease.granted_at = lease.granted_at, None
    if granted_at is None:
        return
    if lease.lost and reason != _EXPIRED:
        warn("The lock %r is lost: %s", lease.link.name, reason)
    measure("lost" if lease.lost else "released", lease.link.name, lease.waited, now() - granted_at)


async def _exchange(connection: Connection, commands: dict[Lease, list[Command]]) -> dict[Lease, list[Any]]:
    """Sends the commands of many leases in one go, and returns the replies of each."""
    replies = iter(await connection.exchange([command for own in commands.values() for command in own], STALL))
    return {lease: [next(replies) for _ in own] for lease, own in commands.items()}


def _warn_of_failure(server: Server, lease: Lease, error: Exception) -> None:
    if lease.released:
        server.warn("The release of %r failed, and is tried again: %s", lease.link.name, error)
    else:
        server.warn("The renewal of %r failed, and is tried again: %s", lease.link.name, error)


def _warn_when_dropped(lease: Lease) -> "weakref.finalize[Any, Lease]":
    """redis-py holds a lock without a timeout for ever, so a program may never have kept the object."""
    finalizer = weakref.finalize(lease, partial(_warn_of_drop, lease.link.name, lease.ttl, lease.pid))
    finalizer.atexit = False
    return finalizer


def _warn_of_drop(name: Any, ttl: int, pid: int) -> None:
    # This runs in the garbage collector, where a queue for another thread could deadlock.
    if pid == os.getpid() and not sys.is_finalizing():
        with suppress(Exception):
            logger.warning(
                "The lock %r was dropped without a release. It is not renewed any more, and others can take it within "
                "%g seconds. Keep the lock object for as long as you need the lock",
                name,
                ttl / 1000,
            )
