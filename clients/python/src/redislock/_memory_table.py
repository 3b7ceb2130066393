"""The locks of `redislock.testing`: a table that answers the few commands which a lock sends."""

import datetime
import itertools
import math
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any


class Refusal(Exception):
    """An error reply."""


class FakeableClock:
    """The seconds that have passed for one lease. They follow freezegun and time-machine, but never go back.

    A test may visit the past and return. The way back to the date that it had left is no time that has passed.
    """

    def __init__(self) -> None:
        self._mutex = threading.RLock()
        self._last_date = math.inf
        self._dates_left: list[float] = []
        self._seconds = 0.0

    def __call__(self) -> float:
        # freezegun raises IndexError while another thread stops it, and a mock of `datetime` gives no number.
        with self._mutex, suppress(IndexError, TypeError):
            # freezegun leaves `time.time` real for some callers, such as the first functions of a thread.
            self._move_to(datetime.datetime.now(datetime.UTC).timestamp())
        return self._seconds

    def _move_to(self, date: float) -> None:
        if date < self._last_date:
            self._dates_left.append(self._last_date)
        else:
            since = max([self._last_date, *(left for left in self._dates_left if left <= date)])
            self._dates_left = [left for left in self._dates_left if left > date]
            self._seconds += date - since

        self._last_date = date


@dataclass
class _Mode:
    is_shared: bool
    limit: float
    permits: int

    def fits_beside(self, holders: Iterable[_Holder]) -> bool:
        others = [holder.mode for holder in holders]
        needed = self.permits + sum(other.permits for other in others)
        return all(self.is_shared and other.is_shared and needed <= min(self.limit, other.limit) for other in others)


@dataclass
class _Holder:
    fence: int
    mode: _Mode
    clock: Callable[[], float]
    granted_at: float
    ends: float

    def time_left(self) -> int:
        return round((self.ends - self.clock()) * 1000)


@dataclass(eq=False)
class _Wait:
    keys: list[bytes]
    mode: _Mode
    # The owners that release nothing during this wait.
    owners: list[bytes]


class Table:
    """The holders of each key, by their owners."""

    def __init__(self) -> None:
        self.mutex = threading.RLock()
        # The clock by which each owner's next lease runs.
        self.clocks: dict[bytes, Callable[[], float]] = {}
        self._locks: dict[bytes, dict[bytes, _Holder]] = {}
        self._waits: set[_Wait] = set()
        self._fences = itertools.count(1)

    def holders(self, key: bytes) -> dict[bytes, _Holder]:
        """Those whose leases have not expired. The caller holds the mutex."""
        living = {owner: holder for owner, holder in self._locks.get(key, {}).items() if holder.time_left() > 0}
        self._locks[key] = living
        return living

    @contextmanager
    def waiting(self, command: str, words: list[bytes]) -> Iterator[float]:
        """Notes the wait of a request, unless it would close a cycle. Gives its limit in seconds, or 0 without WAIT."""
        keys, arguments = _split(command, words)
        options = arguments[2:]
        if not command.startswith("LOCK.") or b"WAIT" not in options:
            yield 0.0
            return

        holding = options[options.index(b"HOLDING") + 2 :] if b"HOLDING" in options else []
        wait = _Wait(keys, _mode_of(options), [arguments[0], *holding])

        try:
            with self.mutex:
                if wait in self._stuck({wait, *self._waits}):
                    raise Refusal(f"DEADLOCK this owner waits for {keys!r}, whose holder waits for this owner")
                self._waits.add(wait)
            yield int(options[options.index(b"WAIT") + 1]) / 1000 or math.inf
        finally:
            with self.mutex:
                self._waits.discard(wait)

    def _stuck(self, waits: set[_Wait]) -> set[_Wait]:
        """The waits that go on even if everybody releases who can."""
        waiting = {owner for wait in waits for owner in wait.owners}

        def remaining(key: bytes) -> list[_Holder]:
            return [holder for owner, holder in self.holders(key).items() if owner in waiting]

        stuck = {wait for wait in waits if not all(wait.mode.fits_beside(remaining(key)) for key in wait.keys)}
        return stuck if stuck == waits else self._stuck(stuck)

    def run(self, command: str, words: list[bytes]) -> Any:
        """The reply to a command."""
        keys, arguments = _split(command, words)

        with self.mutex:
            match command:
                case "LOCK.ACQUIRE" | "LOCK.MACQUIRE":
                    return self._acquire(keys, *arguments)
                case "LOCK.REENTER":
                    fence = self._acquire(keys, *arguments)
                    return fence and [1, fence]
                case "LOCK.RENEW":
                    return self._renew(*words)
                case "LOCK.MRENEW":
                    return [self._renew(key, *arguments) for key in keys]
                case "LOCK.RELEASE":
                    return self._release(*words)
                case "LOCK.MRELEASE":
                    return [self._release(key, *arguments) for key in keys]
                case "LOCK.FENCE":
                    holder = self.holders(keys[0]).get(arguments[0])
                    return holder and holder.fence
                case "LOCK.INFO":
                    return self._info(*keys)
                case "EXISTS":
                    return sum(bool(self.holders(key)) for key in words)
                case "PTTL":
                    return max((holder.time_left() for holder in self.holders(*keys).values()), default=-2)

        raise Refusal(f"redislock.testing can't run {command}: this test needs a real server")

    def _acquire(self, keys: list[bytes], owner: bytes, ttl: bytes, *options: bytes) -> int | None:
        mode = _mode_of(options)
        clock = self.clocks.get(owner) or FakeableClock()
        began = clock()
        ends = began + _positive("ttl", ttl) / 1000

        for holders in map(self.holders, keys):
            if owner in holders:
                raise Refusal(f"HELD {holders[owner].fence} this owner holds the lock already")
            if not mode.fits_beside(holders.values()):
                return None

        fence = next(self._fences)
        for key in keys:
            self.holders(key)[owner] = _Holder(fence, mode, clock, began, ends)
        return fence

    def _renew(self, key: bytes, owner: bytes, ttl: bytes, *options: bytes) -> int | None:
        holder = self.holders(key).get(owner)
        if holder is None:
            return None

        ends = holder.clock() + int(ttl) / 1000
        holder.ends = max(holder.ends, ends) if b"GT" in options else ends
        return holder.fence

    def _release(self, key: bytes, owner: bytes, *_: bytes) -> int | None:
        return 0 if self.holders(key).pop(owner, None) else None

    def _info(self, key: bytes) -> dict[str, Any]:
        holders = self.holders(key)
        is_shared = any(holder.mode.is_shared for holder in holders.values())
        entries = [
            {
                "owner": owner,
                "fence": holder.fence,
                "ttl": holder.time_left(),
                "held": round((holder.clock() - holder.granted_at) * 1000),
                "permits": holder.mode.permits,
            }
            for owner, holder in holders.items()
        ]
        return {"mode": "shared" if is_shared else "exclusive", "holders": entries}


def _split(command: str, words: list[bytes]) -> tuple[list[bytes], list[bytes]]:
    """The keys of a command, and what follows them."""
    if not command.startswith("LOCK.M"):
        return words[:1], words[1:]

    count = int(words[0])
    return words[1 : count + 1], words[count + 1 :]


def _mode_of(options: Sequence[bytes]) -> _Mode:
    values = dict(itertools.pairwise(options))
    limit = _positive("LIMIT", values[b"LIMIT"]) if b"LIMIT" in values else math.inf
    return _Mode(b"SHARED" in options, limit, int(values.get(b"PERMITS", 1)))


def _positive(name: str, word: bytes) -> int:
    if not word.isdigit() or int(word) == 0:
        raise Refusal(f"{name} must be a positive integer")
    return int(word)
