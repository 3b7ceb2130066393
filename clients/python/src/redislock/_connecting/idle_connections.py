"""Closes the idle connections of the program's pool, and leaves the busy ones alone.

The libraries have `disconnect(inuse_connections=False)` for that, but it is safe only in the plain pool for threads.
"""

from contextlib import suppress
from queue import Empty
from typing import Any


async def close_idle_connections(pool: Any, is_async: bool) -> None:
    """The connections stay in the pool, and connect anew at their next use."""
    if is_async:
        await _close_without_suspending(pool)
    elif hasattr(pool, "queue_class"):
        _close_queued(pool.pool)
    else:
        pool.disconnect(inuse_connections=False)


async def _close_without_suspending(pool: Any) -> None:
    """asyncio's pool closes each connection in a new task. Another task may have taken the connection by then."""
    for connection in list(pool._available_connections):
        await connection.disconnect(nowait=True)


def _close_queued(queue: Any) -> None:
    """A `BlockingConnectionPool` also closes busy connections, or in newer versions those that a thread just takes."""
    idle = []

    try:
        with suppress(Empty):
            while True:
                idle.append(queue.get_nowait())

        # None stands for a connection that the pool has not made yet.
        for connection in filter(None, idle):
            connection.disconnect()
    finally:
        for connection in reversed(idle):
            queue.put_nowait(connection)
