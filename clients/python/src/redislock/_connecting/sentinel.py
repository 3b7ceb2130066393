"""Keeps the pool of a Sentinel client at the present primary.

By itself the pool asks Sentinel only when it connects. After a manual failover it would lock on the old primary for ten
more seconds, while newer clients lock on the new one.
"""

from contextlib import suppress

from .._clock import STALL, now
from .link import Link
from .server_state import Primary, Server

# While locks are in use, Sentinel is asked for the primary so often, in seconds.
INTERVAL = 1.0
# How long an acquisition waits for Sentinel's answer at most, in seconds.
LONGEST_WAIT = 0.25


async def follow_sentinel(link: Link, server: Server, wait: float = 0.0) -> None:
    """Has the client's pool ask Sentinel in the background, if that is due. Waits `wait` seconds for the answer."""
    if now() < server.sentinel_due:
        return

    # One question at a time, unless it hangs.
    server.sentinel_due = now() + STALL
    answered = server.runtime.signal()

    async def ask() -> None:
        asked_at = now()
        with suppress(Exception):
            address = await link.primary_for_background() or await link.result(link.pool.get_master_address())
            # The answer to a question that hung may come after that to a later one.
            if asked_at > server.primary.asked_at:
                server.primary = Primary(tuple(address), asked_at)

        server.sentinel_due = now() + INTERVAL
        answered.set()

    server.runtime.start(ask())
    if wait:
        await answered.wait(wait)


async def move_to_primary(link: Link, server: Server) -> None:
    """As `follow_sentinel`, in the caller's thread, which may be the only one that can use the pool."""
    await follow_sentinel(link, server, min(LONGEST_WAIT, (link.attempt_limit or STALL) / 10))

    if not link.shares_sockets() and server.primary.address not in ((), link.pool.master_address):
        await link.result(link.pool.disconnect(inuse_connections=False))
