"""Which acquisition a task or thread means, when several use one lock object."""

import os
import threading
import weakref
from contextvars import ContextVar
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, ClassVar

from ._lease import Lease


@dataclass
class Hold:
    """An acquisition. It has no token after its release, and no lease if another lock object acquired it."""

    token: Any = None
    lease: Lease | None = None
    in_block: bool = False

    def is_open(self) -> bool:
        """Whether its release is still to come."""
        return self.token is not None or (self.lease is not None and not self.lease.released)

    def is_inherited(self) -> bool:
        """Whether this process is a forked child of the holder."""
        return self.lease is not None and self.lease.pid != os.getpid()


class Ticket:
    """Stands for a hold in a context. The hold itself would outlive a dropped lock there, and stay renewed."""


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
        self._holds: weakref.WeakKeyDictionary[Ticket, Hold] = weakref.WeakKeyDictionary()
        self._latest: Any = threading.local() if per_thread else SimpleNamespace()
        self._of_any_thread: weakref.ref[Lease] | None = None

    def __del__(self) -> None:
        self._spare.append(self._ticket)

    def begin(self) -> Ticket:
        """The caller's ticket for a grant that another task may get. Until then the caller keeps what it holds."""
        ticket = Ticket()
        if own := self.own():
            self._holds[ticket] = own
        self._ticket.set(ticket)
        return ticket

    def keep(self, ticket: Ticket, hold: Hold) -> None:
        """Notes a grant, for the caller and for each context that has this ticket."""
        self._ticket.set(ticket)
        self._holds[ticket] = self._latest.hold = hold
        if hold.lease is not None:
            self._of_any_thread = weakref.ref(hold.lease)

    def own(self) -> Hold | None:
        """The caller's last acquisition, also after its release."""
        return self._holds.get(self._ticket.get())

    def hold(self) -> Hold:
        """What the caller may renew and release."""
        latest: Hold | None = getattr(self._latest, "hold", None)
        own = latest and self.own()
        return own if own and own.is_open() else latest or Hold()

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
