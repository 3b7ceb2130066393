"""Which locks a thread or task holds in `with` blocks. It can't release those while it waits for another lock.

A waiting request names their owners, and so the server can find a deadlock.
"""

import os
import weakref
from contextvars import ContextVar

from .._connecting.link import Link
from .._holding.lease import Lease

# The server takes so many owners in one request.
MOST = 64


# A new task gets a copy of its parent's context, so these may be the leases of other tasks.
_blocks: ContextVar[tuple[weakref.ref[Lease], ...]] = ContextVar("redislock.blocks", default=())


def enter_block(lease: Lease, task: object) -> None:
    """Notes that a thread or task holds this lease until the end of a block, where it is released."""
    lease.block_of = task
    _blocks.set((*map(weakref.ref, _held_by(task)), weakref.ref(lease)))


def owners_in_blocks(link: Link) -> list[bytes]:
    """The owners that can't release before the caller's wait for this lock has ended."""
    leases = [lease for lease in _held_by(link.task()) if not lease.is_lost()]
    if not leases:
        return []

    wanted = {link.encode(key) for key in link.keys}
    owners = []
    for lease in leases:
        # A program may leave a lock to expire, and wait for it again.
        will_make_way = not lease.renews and any(lease.link.encode(key) in wanted for key in lease.link.keys)
        if not will_make_way:
            owners.append(lease.owner)
    return owners[-MOST:]


def _held_by(task: object) -> list[Lease]:
    leases = []
    for reference in _blocks.get():
        lease = reference()
        # A forked child goes on in its parent's blocks, but the parent releases their locks.
        if lease and not lease.released and lease.block_of == task and lease.pid == os.getpid():
            leases.append(lease)
    return leases
