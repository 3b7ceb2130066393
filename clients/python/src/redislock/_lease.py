"""What the holder of a lock knows about its lease, by its own clock."""

import math
import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from ._clock import now
from ._runtime import Command

if TYPE_CHECKING:
    from ._link import Link
    from ._session import Session

# The default ttl of a lock without a timeout, in milliseconds. It is renewed until the lock is released.
RENEWED = 30_000


def sure_end(began: float, ttl: int) -> float:
    """Before this moment a lease that the server granted after `began` can't have expired."""
    # The drift allowance: 1 % for clocks that run at different speeds, and 2 ms since they count whole milliseconds.
    return began + ttl * 0.00099 - 0.002


class Lease:
    """One acquisition of a lock, from its first request to its release."""

    fence = 0
    # The lease ends at `ends`. Clocks differ, but before `until` it can't have expired on any of them.
    ends = 0.0
    until = 0.0
    # When the request was sent that set these two.
    confirmed_at = -math.inf
    # When the background has something to do for it.
    look_at = 0.0
    # The connection that the lease is bound to.
    session: "Session | None" = None
    lost = False
    released = False
    # Whether a release was sent whose reply was lost.
    unsure = False
    # When the client gave up a request for the lock, which the network may still deliver.
    gave_up = -math.inf
    # Whether the program chose the owner, which may then hold the lock again later, or elsewhere.
    chosen = False
    # For metrics. `granted_at` is None before the grant, and again once the end of the lease was reported.
    waited = 0.0
    granted_at: float | None = None

    def __init__(
        self, link: "Link", owner: bytes, ttl: int, renews: bool = False, on_lost: Callable[[], object] | None = None
    ):
        self.link = link
        self.owner = owner
        self.ttl = ttl
        self.renews = renews
        self.on_lost = on_lost
        self.pid = os.getpid()
        # The unit of the background's intervals, in seconds: a thirtieth of the lease, and one second at most.
        self.pace = min(ttl, RENEWED) / 30_000

    def confirm(self, began: float, ttl: int) -> bool:
        """Notes that the lease lasts for `ttl` from a moment after `began`. False when it may be over already."""
        self.confirmed_at = began
        self.ends = began + ttl / 1000
        self.until = sure_end(began, ttl)
        # A third of the lease after its start, which for a waiter is later than `began`.
        self.look_at = self.ends - self.ttl / 1000 + 10 * self.pace if self.renews else self.until
        return now() < self.until

    def is_of(self, token: object) -> bool:
        """Whether a token of the program's names this lease's owner."""
        return self.owner == self.link.encode(token)

    def is_lost(self) -> bool:
        """Whether the lease ended, or may have ended, before it was released. What is lost stays lost."""
        if not self.released and not self.lost and now() >= self.until:
            self.lost = True
        return self.lost

    def renewal(self, ttl: int | None = None) -> Command:
        """The command that gives the lease its full length, or another one."""
        keys = self.link.keys
        if len(keys) == 1:
            return ("LOCK.RENEW", keys[0], self.owner, ttl or self.ttl)
        return ("LOCK.MRENEW", len(keys), *keys, self.owner, ttl or self.ttl)

    def release(self) -> Command:
        """The command by which the holder releases the lock."""
        keys = self.link.keys
        if len(keys) == 1:
            return ("LOCK.RELEASE", keys[0], self.owner, b"ALL")
        return ("LOCK.MRELEASE", len(keys), *keys, self.owner)

    def clean_up(self) -> list[Command]:
        """The commands that leave nothing of this owner. They also end a wait, and survive an overwritten key."""
        return [("LOCK.RELEASE", key, self.owner, b"ALL") for key in self.link.keys]
