"""Which ttl a holder can rely on, since its renewals may reach the server in any order."""

import math
from contextlib import AbstractContextManager

from .._clock import now


class Renewals:
    """The renewals of one lease that can shorten it. The one that arrives last decides."""

    # How many got no reply, and their shortest ttl. The network may deliver them at any time.
    unanswered = 0
    _unanswered_ttl = math.inf

    def __init__(self, mutex: AbstractContextManager[object]):
        self._mutex = mutex
        self._in_flight: list[int] = []
        # For each ttl, when a renewal with it last ended.
        self._ended_at: dict[int, float] = {}

    def begin(self, ttl: int) -> None:
        """Notes that a renewal is about to be sent."""
        self._in_flight.append(ttl)

    def end(self, ttl: int, is_answered: bool) -> None:
        """Notes that nobody waits for a renewal's reply any more."""
        with self._mutex:
            if not is_answered:
                self.unanswered += 1
                self._unanswered_ttl = min(self._unanswered_ttl, ttl)

            self._ended_at[ttl] = now()
            self._in_flight.remove(ttl)

    def reliable(self, began: float, ttl: int) -> int:
        """How much of a confirmed ttl, which was asked for at `began`, no other renewal can take away.

        It forgets the renewals that had ended by then, so `began` must not decrease from one call to the next.
        """
        with self._mutex:
            self._ended_at = {other: moment for other, moment in self._ended_at.items() if moment > began}
            return int(min(ttl, self._unanswered_ttl, *self._in_flight, *self._ended_at))
