"""Which acquisition a task or thread means, when several use one lock object."""

import os
import threading
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, ClassVar

from .lease import Lease


@dataclass(eq=False)
class Hold:
    """An acquisition. It has no token after its release, and no lease if another lock object acquired it."""

    token: Any = None
    lease: Lease | None = None
    # The thread or task that called `acquire`.
    caller: object = None
    in_block: bool = False
    was_lost_in_block: bool = False
    # How often the caller has entered it again through the same lock object.
    reentries: int = 0
    # If a child task has taken the lock again on the same object: the child's hold.
    successor: "Hold | None" = None
    # In that child's hold: the parent's hold.
    replaced: "weakref.ref[Hold] | None" = None
    # Whether the caller queued behind the hold that it has replaced. Then it wanted the lock for itself.
    is_rival: bool = False

    def is_open(self) -> bool:
        """Whether its release is still to come."""
        return self.token is not None or (self.lease is not None and not self.lease.released)

    def is_inherited(self) -> bool:
        """Whether this process is a forked child of the holder."""
        return self.lease is not None and self.lease.pid != os.getpid()

    def is_lost(self) -> bool:
        """Whether its lease is known to be over."""
        return self.lease is not None and self.lease.is_lost()

    def replace(self, inherited: "Hold", was_over: bool) -> None:
        """Lets the task that has lost the inherited hold go on with this one, if a child task has acquired it."""
        first = (inherited.replaced and inherited.replaced()) or inherited
        if first.caller == self.caller or not (first.is_open() or first.is_lost()):
            return

        first.successor = self
        self.replaced = weakref.ref(first)
        self.is_rival = not was_over and self.lease is not None and self.lease.has_queued

    def current(self) -> "Hold":
        """This hold, or its successor, unless the child task is going to release that itself."""
        successor = self.successor
        if successor is None or not successor.is_open() or successor.in_block:
            return self
        return self if successor.is_rival and _is_running(successor.caller) else successor


def _is_running(caller: object) -> bool:
    task = caller() if isinstance(caller, weakref.ref) else None
    return task is not None and not task.done()


class Ticket:
    """Stands for a hold in a context. The hold itself would outlive a dropped lock there, and stay renewed."""

    # Where the hold is kept, under this ticket's id. A WeakKeyDictionary for each lock would be much slower.
    local: "weakref.ref[Local] | None" = None

    def __del__(self) -> None:
        if self.local and (local := self.local()):
            local._holds.pop(id(self), None)


_NO_TICKET = Ticket()


class Local:
    """`lock.local`. A task or thread sees its own acquisition. One that has none sees the latest, as in redis-py."""

    # A context never forgets a variable. So new locks use the variables of dropped locks.
    _spare: ClassVar[list[ContextVar[Ticket]]] = []

    def __init__(self, per_thread: bool):
        try:
            self._ticket = self._spare.pop()
        except IndexError:
            self._ticket = ContextVar("redislock", default=_NO_TICKET)
        self._holds: dict[int, Hold] = {}
        self._latest: Any = threading.local() if per_thread else SimpleNamespace()
        self._of_any_thread: weakref.ref[Lease] | None = None

    def __del__(self) -> None:
        self._spare.append(self._ticket)

    def begin(self) -> Ticket:
        """The caller's ticket for a grant that another task may get. Until then the caller keeps what it holds."""
        ticket = Ticket()
        if own := self.own():
            self._assign(ticket, own)
        self._ticket.set(ticket)
        return ticket

    def keep(self, ticket: Ticket, hold: Hold) -> None:
        """Notes a grant, for the caller and for each context that has this ticket."""
        self._assign(ticket, hold)
        self._latest.hold = hold
        if hold.lease is not None:
            self._of_any_thread = weakref.ref(hold.lease)

    def _assign(self, ticket: Ticket, hold: Hold) -> None:
        ticket.local = weakref.ref(self)
        self._holds[id(ticket)] = hold
        self._ticket.set(ticket)

    def own(self) -> Hold | None:
        """The caller's last acquisition, also after its release."""
        hold = self._holds.get(id(self._ticket.get()))
        return hold.current() if hold and hold.successor else hold

    def hold(self) -> Hold:
        """What the caller may renew and release."""
        latest: Hold | None = getattr(self._latest, "hold", None)
        if latest is None:
            return Hold()

        own = self.own()
        return own if own and (own is latest or own.is_open()) else latest

    def catch_up(self, is_exclusive: bool) -> None:
        """Has a task that inherited a lease go on with the next one of the same caller, once the first is over.

        That is the task that renews in a leader's loop. A lease that another task has acquired stays that task's.
        """
        own = self.own()
        latest: Hold | None = getattr(self._latest, "hold", None)
        if own is None or latest is None or own is latest or own.caller is None or own.caller != latest.caller:
            return
        # A later exclusive grant proves that the earlier lease is over, even if nobody has noticed yet.
        if is_exclusive or (own.lease is not None and own.lease.is_lost()):
            self._assign(Ticket(), latest)

    def clear(self, hold: Hold) -> None:
        """Notes a release."""
        hold.token = None

        # A task that has released the successor of its own hold has nothing left to release.
        own = self._holds.get(id(self._ticket.get())) if hold.replaced else None
        if own is not None and own.successor is hold:
            self._holds[id(self._ticket.get())] = hold

    @property
    def lease(self) -> Lease | None:
        """What `lost` and `fence` tell of. A loss stays visible after the release. Every thread may look."""
        own = self.own()
        if own and own.lease and (own.lease.lost or not own.lease.released):
            return own.lease
        return self.hold().lease or (self._of_any_thread() if self._of_any_thread else None)

    @property
    def token(self) -> Any:
        """The owner under which the caller holds the lock, or None. Set it to take a lock over."""
        return self.hold().token

    @token.setter
    def token(self, token: Any) -> None:
        hold = self.hold()
        if token is None or (hold.lease and not hold.lease.released and hold.lease.is_of(token)):
            hold.token = token
        else:
            self.keep(Ticket(), Hold(token))


class ReplacedLocal(Local):
    """Serves a lock whose `local` the program has replaced. The `token` of that object says which hold is meant."""

    def __init__(self, replacement: Any, encode: Callable[[Any], bytes]):
        super().__init__(per_thread=False)
        self.replacement = replacement
        self._encode = encode
        self._by_owner: dict[bytes, Hold] = {}

    def keep(self, ticket: Ticket, hold: Hold) -> None:
        super().keep(ticket, hold)
        if hold.token is not None:
            self.replacement.token = hold.token
        if hold.lease is not None:
            for owner, earlier in [*self._by_owner.items()]:
                if not earlier.is_open() or (earlier.lease is not None and earlier.lease.is_lost()):
                    self._by_owner.pop(owner, None)
            self._by_owner[hold.lease.owner] = hold

    def hold(self) -> Hold:
        token = getattr(self.replacement, "token", None)
        if token is None:
            return Hold()
        hold = self._by_owner.get(self._encode(token)) or Hold()
        hold.token = token
        return hold

    def clear(self, hold: Hold) -> None:
        # Another thread may have acquired the lock meanwhile.
        if getattr(self.replacement, "token", None) == hold.token:
            self.replacement.token = None
        hold.token = None
