"""Another application on the same servers. It takes no lock, and writes all the time."""

import itertools
import threading
import time
from collections.abc import Callable, Collection
from contextlib import suppress

import redis
from standin.system import in_background

from kit.waiting import until

KEY = "orders"
WRITES_PER_SECOND = 10
# Replication is asynchronous, so plain Redis also loses the writes of the moment in which a server dies.
CRASH_SECONDS = 1


class Writer:
    """Adds numbers to a set. Like a usual client, it looks for the primary again only after an error."""

    def __init__(self, connect: Callable[[], redis.Connection]) -> None:
        self.acknowledged: dict[int, float] = {}
        """When each number's reply has arrived."""

        self._connect = connect
        self._numbers = itertools.count()
        self._ending = threading.Event()
        self._thread = in_background(self._run)

    def _run(self) -> None:
        while not self._ending.wait(0.2):
            with suppress(redis.RedisError):
                self._write(self._connect())

    def _write(self, connection: redis.Connection) -> None:
        try:
            while not self._ending.wait(1 / WRITES_PER_SECOND):
                number = next(self._numbers)
                connection.send_command("SADD", KEY, number)
                connection.read_response()
                self.acknowledged[number] = time.monotonic()
        finally:
            connection.disconnect()

    def goes_on(self) -> None:
        """Waits for one more acknowledged write."""
        earlier = len(self.acknowledged)
        until(lambda: len(self.acknowledged) > earlier, "the other application writes", seconds=120, pause=0.1)

    def stop(self) -> None:
        self._ending.set()
        self._thread.join()

    def lost(self, stored: Collection[str], crashes: Collection[float]) -> list[int]:
        """Returns the acknowledged numbers that are not stored, unless a crash at one of these times explains it."""
        return [
            number
            for number, moment in self.acknowledged.items()
            if str(number) not in stored and all(abs(crash - moment) > CRASH_SECONDS for crash in crashes)
        ]
