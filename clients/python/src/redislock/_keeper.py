"""Looks after leases in the background: renews them, repeats releases, and tells of leases that are lost."""

import abc
import math
import os
import sys
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from ._clock import STALL, now
from ._closing import Closing
from ._lease import Lease
from ._library import code_of
from ._link import Server, confirms
from ._report import logger, measure, warn
from ._runtime import Command, Runtime, Signal

# The longest rest while something is held, in seconds: timers stand still while the machine is suspended.
REST = 1.0
# For so many seconds the network may still deliver a request that the client has given up.
STRAY = 60.0


class _Debt:
    """A release that the background has to send."""

    def __init__(self, keeper: "Keeper", lease: Lease):
        self.lease = lease
        self.is_client_closing = False
        self.is_client_closed = False
        self._keeper = keeper

    def stop(self) -> None:
        """The client closes, so this is the last chance to send the release through it."""
        self.is_client_closing = True
        self.lease.look_at = 0.0
        self._keeper.wake(0.0)


class Keeper(Runtime):
    """What is due, and when. The subclasses add what waits for that moment: a thread, or a timer of the event loop.

    Leases are held weakly: a program that drops a lock without releasing it ends its renewal.
    """

    def __init__(self, close_method: str, wrap_close: Callable[[Any, Any], Any]):
        super().__init__()
        self.closing = Closing(self, close_method, wrap_close)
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
                debt = self._owed[lease] = _Debt(self, lease)
                self.closing.add(lease.link.client, debt)
        self.wake(lease.look_at)

    def forget(self, lease: Lease) -> None:
        """Leaves a lease alone from now on."""
        with self.mutex:
            if warning := self._held.pop(lease, None):
                warning.detach()
            if debt := self._owed.pop(lease, None):
                self.closing.remove(lease.link.client, debt)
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
                    self.lose(lease, "no renewal got through in time" if lease.renews else "its timeout is over")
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
            done = self.signal()
            self.start(self._tend_through_client(server, unanswered, now() + limit, done))
            await done.wait(limit)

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
                self.closing.remove(lease.link.client, debt)

    async def _tend_through_client(
        self, server: Server, unanswered: dict[Lease, None], deadline: float, done: Signal
    ) -> None:
        for lease in [*unanswered]:
            link = lease.link
            if now() > deadline:
                break
            if not self._is_tended(lease):
                unanswered.pop(lease, None)
                continue

            await link.follow_sentinel(server)
            began = now()
            is_release = lease.released
            try:
                # A command that the closing of the client interrupts would open its pool again.
                with self.closing.delayed(link.client):
                    # Since the check above, another thread may have released the lease and closed the client.
                    if not self._is_tended(lease):
                        unanswered.pop(lease, None)
                        continue

                    held = [await link.holds(link.ask(*command)) for command in _upkeep(lease)]
            except link.errors.ResponseError as error:
                _warn_of_failure(server, lease, error)
                self._try_again(lease)
            except Exception as error:
                _warn_of_failure(server, lease, error)
                break
            else:
                self._note(lease, is_release, all(held), began)
            unanswered.pop(lease, None)
        done.set()

    async def _tend_privately(self, server: Server, unanswered: dict[Lease, None], is_certain: bool) -> None:
        """A private connection lacks the client's hooks, such as a key prefix. So a no from there proves little."""
        leases = [lease for lease in [*unanswered] if self._is_tended(lease)]
        if not leases:
            return

        connection = await leases[0].link.connect(server.database)
        try:
            began = now()
            batches = [(lease, lease.released, _upkeep(lease)) for lease in leases]
            commands = [command for _, _, upkeep in batches for command in upkeep]
            replies = iter(await connection.exchange(commands, STALL))
        finally:
            await connection.close()

        for lease, is_release, upkeep in batches:
            own = [next(replies) for _ in upkeep]
            errors = [reply for reply in own if isinstance(reply, Exception)]
            if failures := [error for error in errors if code_of(error) != "WRONGTYPE"]:
                _warn_of_failure(server, lease, failures[0])
                continue

            held = not errors and all(confirms(reply) for reply in own)
            if held or is_certain:
                self._note(lease, is_release, held, began)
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


def report_end(lease: Lease, reason: str) -> None:
    """Reports once that a lease was released, or that it was lost for this reason."""
    granted_at, lease.granted_at = lease.granted_at, None
    if granted_at is None:
        return
    if lease.lost:
        warn("The lock %r is lost: %s", lease.link.name, reason)
    measure("lost" if lease.lost else "released", lease.link.name, lease.waited, now() - granted_at)


def _upkeep(lease: Lease) -> list[Command]:
    return lease.clean_up() if lease.released else [lease.renewal()]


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
