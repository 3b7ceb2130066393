"""Spreads the commands for many leases over few private connections.

On a slow server each round trip takes long, but many commands can share it. So one connection with a long pipeline is
enough, and more would only add to the server's load. With the setting `replicas`, each renewal blocks its connection
until the replicas have it. A pipeline gains nothing then, and only further connections help.

The time between the replies to one pipeline tells the two cases apart. A connection takes as many leases at a time as
it can serve in one pace, and further connections open only if the rest would wait for too long.
"""

import math
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress

from .._connecting.runtime_interface import Connection
from .._connecting.server_state import PerServer, Server
from .lease import Lease

# A new connection takes so many leases, since it may turn out to serve them one after the other.
FIRST_DEPTH = 4
MOST_DEPTH = 256
# Further connections open if the queue would last longer than this. `Lease.pace` is the unit.
PACES_FOR_QUEUE = 4
# So many open after one pipeline at most, since one measurement may be wrong.
MOST_AT_ONCE = 8
# The limit for one `Server`. It takes thousands of leases on a slow server with `replicas` to get near it.
MOST_CONNECTIONS = 256
# Further connections stop at this lower limit, so that a later batch still gets its first one.
MOST_WITH_FURTHER = 208
# How many connections all batches have open together.
_connection_count = PerServer(int)


class Pipelines:
    """The private connections of one batch.

    Args:
        queue: The leases, the most urgent first.
        is_due: Whether a lease still needs its command.
        connect: Opens a connection.
        send: Sends the commands of some leases. Returns how many seconds each one after the first has added.
        warn: Reports the error that has ended a connection.
    """

    def __init__(
        self,
        server: Server,
        queue: deque[Lease],
        *,
        is_due: Callable[[Lease], bool],
        connect: Callable[[], Awaitable[Connection]],
        send: Callable[[Connection, list[Lease]], Awaitable[float]],
        warn: Callable[[Exception], None],
    ):
        self._server = server
        self._queue = queue
        self._is_due = is_due
        self._connect = connect
        self._send = send
        self._warn = warn
        self._open = 0
        self._all_closed = server.runtime.signal()

    async def run(self, is_urgent: bool = False) -> None:
        """Returns when all connections are closed. At the server's limit it sends nothing, unless it is urgent."""
        if not self._queue or not self._reserve(math.inf if is_urgent else MOST_CONNECTIONS):
            return

        await self._use_connection()
        while self._open:
            await self._all_closed.wait(math.inf)

    async def _use_connection(self) -> None:
        try:
            connection = await self._connect()
            try:
                await self._send_queue(connection)
            finally:
                await connection.close()
        except Exception as error:
            self._warn(error)
        finally:
            self._give_back()

    async def _send_queue(self, connection: Connection) -> None:
        depth = FIRST_DEPTH

        while leases := self._take(depth):
            pace = min(lease.pace for lease in leases)
            seconds_each = await self._send(connection, leases)

            # With a single lease, the next pipeline could measure nothing.
            leases_per_pace = max(2, int(pace / max(seconds_each, pace / MOST_DEPTH)))
            # A few replies may arrive together by chance. A long pipeline to distant replicas would outlast its leases.
            depth = min(leases_per_pace, 2 * depth)

            wanted = math.ceil(len(self._queue) / (PACES_FOR_QUEUE * leases_per_pace))
            self._open_further(min(wanted - self._open, MOST_AT_ONCE))

    def _take(self, count: int) -> list[Lease]:
        leases: list[Lease] = []

        # Another thread may empty the queue at any moment.
        with suppress(IndexError):
            while len(leases) < count:
                if self._is_due(lease := self._queue.popleft()):
                    leases.append(lease)
        return leases

    def _open_further(self, count: int) -> None:
        for _ in range(count):
            if not self._reserve(MOST_WITH_FURTHER):
                return

            try:
                self._server.runtime.start(self._use_connection())
            except RuntimeError:
                # No thread can start, so the open connections do the work.
                self._give_back()
                return

    def _reserve(self, limit: float) -> bool:
        with self._server.runtime.native_mutex:
            if _connection_count[self._server] >= limit:
                return False

            _connection_count[self._server] += 1
            self._open += 1
            return True

    def _give_back(self) -> None:
        with self._server.runtime.native_mutex:
            _connection_count[self._server] -= 1
            self._open -= 1

        if not self._open:
            self._all_closed.set()
