"""The clients that show what an event costs. They have the timers of the client libraries, with every lock."""

import itertools
import math
import random
import threading
import time
import uuid
from collections.abc import Callable
from dataclasses import dataclass

from locks import TTL, Claim, Lock
from setups import TAG

from kit.resp import Connection, ServerError

# All times are in seconds.
VALIDITY = 0.99 * TTL / 1000
"""For how long after its request a client relies on a lease. The rest allows for clock drift."""
RENEWAL_INTERVAL = TTL / 1000 / 3
RETRY_INTERVAL = TTL / 1000 / 10
SHORTEST_PAUSE = 1
"""A shorter time between two grants is no pause. A busy machine causes such gaps by itself."""


@dataclass
class Lease:
    """The time for which a client relied on a lock."""

    key: str
    start: float
    end: float

    def overlaps(self, other: Lease) -> bool:
        return self.key == other.key and self.start < other.end and other.start < self.end


class Link:
    """A client's connection to the primary, whose port `locate` returns.

    It looks the primary up before each request. If it is sticky, it does that only after an error, as redis-py does.
    """

    def __init__(self, lock: Lock, locate: Callable[[], int], is_sticky: bool) -> None:
        self.lock = lock
        self._locate = locate
        self._is_sticky = is_sticky
        self._port = 0
        self._connection: Connection | None = None

    def request[Reply](self, command: Callable[[Connection, Claim], Reply], claim: Claim) -> Reply | None:
        """Calls a method of the lock. Returns None after an error or a timeout."""
        if not self._is_sticky and self._locate() != self._port:
            self.close()

        try:
            if not self._connection:
                self._port = self._locate()
                self._connection = self.lock.connect(self._port)
            return command(self._connection, claim)
        except OSError, ServerError:
            self.close()
            return None

    def close(self) -> None:
        if self._connection:
            self._connection.close()
        self._connection = None


class Client(threading.Thread):
    """Runs until it is closed, and records its leases."""

    def __init__(self, link: Link) -> None:
        super().__init__(daemon=True)
        self.link = link
        self.leases: list[Lease] = []
        self.is_done = threading.Event()

    def close(self) -> None:
        self.is_done.set()
        self.join()
        self.link.close()

    def use_lock(self, key: str, seconds: float) -> None:
        """If the lock is free, works under it for so long."""
        claim = Claim(key, uuid.uuid4().hex)
        asked = time.monotonic()
        if not self.link.request(self.link.lock.acquire, claim):
            return

        start = time.monotonic()
        self.is_done.wait(seconds)
        self.leases.append(Lease(key, start, min(time.monotonic(), asked + VALIDITY)))
        self.link.request(self.link.lock.release, claim)


class Probe(Client):
    """Asks for a free lock ten times a second, so the time between its grants is the pause."""

    def run(self) -> None:
        while not self.is_done.wait(0.1):
            self.use_lock(f"{TAG}probe:{uuid.uuid4()}", 0)

    def pause(self, since: float) -> float:
        """The sum of all pauses that have ended or are running after this time."""
        times = [*(lease.start for lease in self.leases), time.monotonic()]
        gaps = [later - earlier for earlier, later in itertools.pairwise(times) if later > since]

        return sum(gap for gap in gaps if gap >= SHORTEST_PAUSE)


class Contender(Client):
    """Asks for one of these locks twice a second. Its work ends before a renewal would be due."""

    def __init__(self, link: Link, keys: list[str]) -> None:
        super().__init__(link)
        self._keys = keys

    def run(self) -> None:
        while not self.is_done.wait(0.5):
            self.use_lock(random.choice(self._keys), random.uniform(0, RENEWAL_INTERVAL))


class Holder(Client):
    """Keeps one lock, until a renewal is refused or the lease expires by its own clock."""

    def __init__(self, link: Link, key: str) -> None:
        super().__init__(link)
        self.claim = Claim(key, uuid.uuid4().hex)
        self.confirmed = -math.inf
        self.is_lost = False

    def run(self) -> None:
        asked = time.monotonic()
        if not self.link.request(self.link.lock.hold, self.claim):
            return

        start = time.monotonic()
        self.confirmed = asked
        self._keep_renewing()
        self.leases.append(Lease(self.claim.key, start, min(time.monotonic(), self.confirmed + VALIDITY)))

    def _keep_renewing(self) -> None:
        interval = RENEWAL_INTERVAL

        while not self.is_lost and not self.is_done.wait(interval):
            asked = time.monotonic()
            is_held = self.link.request(self.link.lock.renew, self.claim)
            self.is_lost = is_held is False or time.monotonic() > self.confirmed + VALIDITY

            if is_held and not self.is_lost:
                self.confirmed = asked
            interval = RENEWAL_INTERVAL if is_held else RETRY_INTERVAL
