"""How a lock is released: the caller waits for a few seconds at most, and the background does the rest."""

from collections.abc import Callable
from typing import Any

from ._lease import Lease, now
from ._link import OPENS, STALL


async def release(lease: Lease, script: Callable[[], Any] | None) -> bool:
    """Releases, and returns whether the lock was held. If that fails, the background goes on with it."""
    link = lease.link
    keeper = link.keeper
    began = now()
    try:
        lease.released = True
        keeper.forget(lease)
        held = None if script else await _on_idle_connection(lease)
        if held is None:
            # The client may try to connect for minutes, and nothing can interrupt it.
            held = await link.within(began + STALL - now(), _by_client(lease, script))
        keeper.settle(lease)
        # A release that is sent again, since its reply was lost, is answered as if the lock had been lost.
        return held or (lease.unsure and began < lease.until)
    except BaseException:
        lease.unsure = True
        keeper.owe(lease)
        raise
    finally:
        if lease.tie is not None:
            lease.tie.hang_up()


async def _on_idle_connection(lease: Lease) -> bool | None:
    """None if there is no such connection, or no clear answer."""
    link = lease.link
    try:
        connections = link.connections()
        if (connection := await connections.spare()) is None:
            return None
        (reply,) = await connections.exchange([lease.upkeep()], min(connections.patience, STALL / 2), connection)
    except Exception as error:
        if not link.may_pass(error):
            raise
        lease.unsure |= isinstance(error, link.trouble)
        return None
    return None if isinstance(reply, Exception) else reply is not None


async def _by_client(lease: Lease, script: Callable[[], Any] | None) -> bool:
    link = lease.link
    if script:
        return bool(await link.result(script()))
    try:
        connections = link.connections()
        opens = connections.opens_in == 1
        connections.opens_in = connections.opens_in - 1 or OPENS
        return await link.known((link.once_on_ours if opens else link.once)(*lease.upkeep()))
    except Exception as error:
        lease.unsure |= isinstance(error, link.trouble)
    return await link.known(link.ask(*lease.upkeep()))
