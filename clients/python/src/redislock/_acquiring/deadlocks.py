"""Which locks a thread or task holds in `with` blocks. It can't release those while it waits for another lock.

A waiting request names their owners, and so the server can find a deadlock.
"""

import os
import weakref
from contextvars import ContextVar
from typing import NamedTuple

from .._connecting.link import Link
from .._holding.lease import Lease

# The server takes so many owners in one request.
MOST = 64


class _Blocks(NamedTuple):
    # A new task gets a copy of its parent's context, but not its blocks.
    task: object
    leases: list[weakref.ref[Lease]]


_NO_BLOCKS = _Blocks(None, [])
_blocks: ContextVar[_Blocks] = ContextVar("redislock.blocks", default=_NO_BLOCKS)


def enter_block(lease: Lease) -> None:
    """Notes that the caller holds this lease until the end of a block, where it is released."""
    task = lease.link.task()
    leases = [*_held_by(task), lease]
    _blocks.set(_Blocks(task, list(map(weakref.ref, leases))))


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
    blocks = _blocks.get()
    if blocks.task != task:
        return []

    # A forked child goes on in its parent's blocks, but the parent releases their locks.
    return [lease for it in blocks.leases if (lease := it()) and not lease.released and lease.pid == os.getpid()]
