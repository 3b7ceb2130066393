"""Repeats a command after transient errors, with growing pauses, for as long as `Link.retry_time` says.

An acquisition has several steps, and so a `RetryPolicy` of its own, which shares the functions about outages.
"""

import math
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from .._clock import STALL, jitter, now
from .client_library import is_outage
from .link import ONE_ATTEMPT, Call, Link, time_left
from .sentinel import follow_sentinel

# The pauses before a call is repeated double from the first to the longest, in seconds.
FIRST_PAUSE = 0.02
LONGEST_PAUSE = 0.5


async def repeat[T](
    link: Link,
    attempt: Callable[[float | None], Awaitable[T]],
    may_repeat: Callable[[Exception], bool] | None = None,
    *,
    call: Call = Call.HOLDER,
    deadline: float = math.inf,
    default_limit: float | None = None,
) -> T:
    """Makes attempts until one has no transient error. Raises the last error when the time is over.

    Each attempt gets its time limit for `Link.send`. `default_limit` is that of the first, unless `retry_for` is set.
    """
    retries = Retries(link, call, now(), deadline)
    limit = link.attempt_limit or default_limit

    while True:
        try:
            return await attempt(limit)
        except Exception as error:
            if not retries.allow(error, is_safe=may_repeat is None or may_repeat(error)):
                raise
        limit = await retries.pause(limit)


async def query(link: Link, call: Call, *command: object, **options: object) -> Any:
    """Runs a command that changes nothing, and repeats it after a transient error."""
    work = partial(link.execute, command, **options)
    return await repeat(link, lambda limit: link.send(link.server().gate, work, limit), call=call)


def count_outages(link: Link, error: Exception, earlier: int) -> int:
    """How many attempts in a row have not reached the server, with the one that got this transient error."""
    return earlier + 1 if is_outage(error, link.errors) else 0


def cause_of(link: Link, error: Exception) -> str:
    """The text of a ConnectionError, for `raise_earlier_cause`."""
    return link.quote(error) if isinstance(error, link.errors.ConnectionError) else ""


def raise_earlier_cause(link: Link, error: Exception, cause: str) -> None:
    """A server that is down gives a ConnectionError, also if the time ran out in the middle of the last retry."""
    if cause and isinstance(error, link.errors.TimeoutError):
        raise link.errors.ConnectionError(f"The last attempt got no reply. The one before: {cause}") from error


class Retries:
    """The attempts of one call after its first."""

    def __init__(self, link: Link, call: Call, began: float, deadline: float = math.inf):
        self._link = link
        self._call = call
        self._began = began
        self._deadline = deadline
        self._end = deadline
        self._pause = FIRST_PAUSE
        self._outages = 0
        self._cause = ""

    def allow(self, error: Exception, is_safe: bool = True) -> bool:
        """Whether another attempt follows this error. `is_safe` says whether the command may be sent again."""
        link = self._link
        if not link.is_transient(error):
            return False

        self._outages = count_outages(link, error, self._outages)
        self._end = min(self._began + link.retry_time(self._call, error, self._outages), self._deadline)
        if not is_safe or now() + self._pause >= self._end:
            raise_earlier_cause(link, error, self._cause)
            return False

        self._cause = cause_of(link, error)
        return True

    async def pause(self, last_limit: float | None) -> float | None:
        """Waits until the next attempt is due, and returns its time limit."""
        link = self._link
        await follow_sentinel(link, link.server())
        await link.runtime.sleep(jitter(self._pause))
        self._pause = min(2 * self._pause, LONGEST_PAUSE)

        if not last_limit and not self._outages:
            return None

        # The client's own resends may take seconds, and must not double the caller's time.
        if self._call in (Call.TRY, Call.HOLDER):
            return time_left(link.patience(), self._began)

        # A wait has time for many attempts, so one that hangs on a dead connection makes way for the next.
        return min(link.attempt_limit or STALL, max(self._end - now(), ONE_ATTEMPT))
