"""A session lease ends with its connection, and the holder must learn of that, whoever has closed the connection."""

from asyncio import sleep

from registry import rule
from stage import LONG, Order, Stage, until

# In seconds. A client that has a timeout for replies gives up within this time.
ABOVE_TIMEOUTS = 15


async def learns_of_loss(s: Stage, lock: Order) -> None:
    """A client without background work gives no notice, so it must find out in its next check."""
    if s.supported("background"):
        await s.order("watch", lock).answers("lost")
    await s.order("check", lock).answers("lost")


@rule(4)
async def a_session_is_lost_with_its_connection(s: Stage) -> None:
    lock = await s.holding("session")
    await s.acquire("session", wait=0).answers("refused")
    await s.order("check", lock).answers("ok")

    s.network.cut()
    await s.is_free()
    await learns_of_loss(s, lock)
    await s.has_lost(lock)


@rule(4)
async def all_sessions_of_a_client_are_lost_with_its_connections(s: Stage) -> None:
    locks = [await s.holding("session", key=s.new_key()) for _ in range(3)]
    s.network.cut()

    for lock in locks:
        await learns_of_loss(s, lock)
        await s.has_lost(lock)


@rule(4, "close", "guard", "renew")
async def a_session_does_not_end_unnoticed(s: Stage, call: str) -> None:
    """A client may itself close the connection: at shutdown, or when a command on it gets no reply."""
    lock = await s.holding("session")
    await s.order("check", lock).answers("ok")

    if call == "close":
        await s.order("close", s.port).answers("ok")
    else:
        caught = s.network.hold("replies", f"LOCK.{call.upper()}")
        order = s.order("guard", lock, f"{s.key}:count") if call == "guard" else s.order("renew", lock)
        link = await order.reaches(caught)

        await sleep(ABOVE_TIMEOUTS)
        link.resume()
        await order.answers("ok", "error", "lost")

    # A client may also keep the connection, and with it the lock.
    has_ended = await s.ask("LOCK.ACQUIRE", "rival", LONG, "WAIT", 12_000)
    if has_ended:
        await until(lambda: s.order("check", lock), lambda belief: belief == "lost", within=5)
