"""What the holder of a lock knows about its lease, by its own clock."""

import math
import os
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._link import Connection, Link

# The lease of a lock without a timeout, in milliseconds. It is renewed until the lock is released.
RENEWED = 30_000


# Seconds on a clock that never steps, and on Linux goes on while the machine is suspended.
now = partial(time.clock_gettime, time.CLOCK_BOOTTIME) if sys.platform == "linux" else time.monotonic


def sure_end(began: float, ttl: int) -> float:
    """Before this moment a lease that the server granted after `began` can't have ended by time."""
    # The drift allowance: 1 % for clocks that run at different speeds, and 2 ms since they count whole milliseconds.
    return began + ttl * 0.00099 - 0.002


class Lease:
    """One acquisition of a lock, from its first request to its release."""

    def __init__(
        self, link: "Link", owner: bytes, ttl: int, renews: bool = False, on_lost: Callable[[], object] | None = None
    ):
        self.link = link
        self.owner = owner
        self.ttl = ttl
        self.renews = renews
        self.on_lost = on_lost
        self.pid = os.getpid()
        self.fence = 0
        # The lease ends at `ends`. Clocks differ, but before `until` it can't have ended by time on any of them.
        self.ends = self.until = 0.0
        # When the background has something to do for it.
        self.look_at = 0.0
        # The unit of the background's intervals, in seconds: a thirtieth of the lease, and one second at most.
        self.pace = min(ttl, RENEWED) / 30_000
        # The connection that the lease is tied to.
        self.tie: Connection | None = None
        self.lost = self.released = False
        # Whether a release was sent whose answer nobody heard.
        self.unsure = False
        # When the client gave up a request for the lock, which the network may still deliver.
        self.gave_up = -math.inf

    def confirm(self, began: float, ttl: int) -> bool:
        """Notes that the server granted or renewed the lease after `began`. False when it may be over already."""
        self.ends = began + ttl / 1000
        self.until = sure_end(began, ttl)
        self.look_at = began + 10 * self.pace if self.renews else self.until
        return now() < self.until

    def is_of(self, token: object) -> bool:
        """Whether a token of the program's names this lease's owner."""
        return self.owner == self.link.encode(token)

    def is_lost(self) -> bool:
        """Whether the lease ended, or may have ended, before it was released. What is lost stays lost."""
        if not self.released and now() >= self.until:
            self.lost = True
        return self.lost

    def renewal(self) -> tuple[object, ...]:
        """The command that gives the lease its full length."""
        return ("LOCK.RENEW", self.link.name, self.owner, self.ttl)

    def upkeep(self) -> tuple[object, ...]:
        """The command that this lease needs: its renewal, or in the end its release."""
        return ("LOCK.RELEASE", self.link.name, self.owner, b"ALL") if self.released else self.renewal()
