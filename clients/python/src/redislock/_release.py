"""How a lock is released: the caller waits for a few seconds at most, and the background does the rest."""

from collections.abc import Callable
from typing import Any

from ._clock import STALL, now
from ._gate import Gate
from ._keeper import report_end
from ._lease import Lease
from ._library import CommandName
from ._link import confirms
from ._shortcut import Shortcut


async def release(lease: Lease, script: Callable[[], Any] | None) -> bool:
    """Releases, and returns whether the lock was held. If that fails, the background goes on with it."""
    link = lease.link
    keeper = link.keeper
    began = now()
    try:
        lease.released = True
        keeper.forget(lease)

        # Closing the client must wait for a release that is not sent at once.
        gate = link.server().gate
        if script:
            held = None
        elif gate.is_full():
            with keeper.closing.delayed(link.client):
                held = await _on_idle_connection(lease, gate)
        else:
            held = await _on_idle_connection(lease, gate)

        if held is None:
            with keeper.closing.delayed(link.client):
                # The client may try to connect for minutes, and nothing can interrupt it.
                held = await link.within(began + STALL - now(), _through_client(lease, script))
        keeper.settle(lease)

        # A release that is sent again, since its reply was lost, is answered as if the lock had been lost.
        if not held and not (lease.unsure and began < lease.until):
            lease.lost = True
        return not lease.lost
    except BaseException:
        lease.unsure = True
        keeper.owe(lease)
        raise
    finally:
        report_end(lease, "it had ended before its release")


async def _on_idle_connection(lease: Lease, gate: Gate) -> bool | None:
    """The usual case, which needs no thread or task for its time limit. None if it gave no clear answer."""
    link = lease.link
    permit = await gate.enter(urgent=True, deadline=0.0)
    held = None
    try:
        if shortcut := await Shortcut.find(link):
            held = confirms(await shortcut.call(lease.release(), STALL / 2))
    except link.errors.ResponseError:
        # The client knows what to do about a redirection or a demoted primary, and raises all other errors again.
        pass
    except link.trouble:
        lease.unsure = True
    finally:
        gate.leave(permit, answered=held is not None)
    return held


async def _through_client(lease: Lease, script: Callable[[], Any] | None) -> bool:
    link = lease.link
    if script:
        return bool(await link.result(script()))

    verb, *arguments = lease.release()
    name = CommandName(verb)
    try:
        held = await link.holds(link.ask(name, *arguments))
    except link.trouble:
        # Not every client sends a command again after a broken connection.
        lease.unsure = True
        held = await link.holds(link.ask(name, *arguments))
    lease.unsure |= name.sent > 1

    if not held and len(link.keys) > 1:
        # LOCK.MRELEASE releases nothing if another value has replaced one of the locks.
        for command in lease.clean_up():
            await link.holds(link.ask(*command))
    return held
