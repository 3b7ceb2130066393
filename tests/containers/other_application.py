"""Another application on the same servers. It takes no lock, and writes all the time."""

from collections.abc import Callable, Collection, Iterable

import redis

from kit.writes import Writer

KEY = "orders"
# Replication is asynchronous, so plain Redis also loses the writes of the moment in which a server dies.
CRASH_SECONDS = 1


class OtherApplication(Writer):
    """Adds numbers to a set. Like a usual client, it looks for the primary again only after an error."""

    def __init__(self, connect: Callable[[], redis.Connection]) -> None:
        super().__init__(self._add)
        self._connect = connect
        self._connection: redis.Connection | None = None

    def _add(self, number: int) -> object:
        self._connection = self._connection or self._connect()

        try:
            self._connection.send_command("SADD", KEY, number)
            return self._connection.read_response()
        except redis.RedisError:
            self._connection.disconnect()
            self._connection = None
            return None

    def lost_without_a_crash(self, read: Callable[[], Iterable[str]], crashes: Collection[float]) -> list[int]:
        """Returns the lost numbers that no crash at one of these times explains."""
        return [
            number
            for number in self.lost(read)
            if all(abs(crash - self.acknowledged[number]) > CRASH_SECONDS for crash in crashes)
        ]
