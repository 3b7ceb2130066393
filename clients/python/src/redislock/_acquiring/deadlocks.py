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


class _Block(NamedTuple):
    """A link in the chain of blocks. Entering a block shares the chain, so it costs the same at any depth."""

    lease: weakref.ref[Lease]
    outer: _Block | None
    # How many more blocks may be added before those that have ended are removed.
    room: int


# A new task gets a copy of its parent's context, so these may be the leases of other tasks.
_innermost: ContextVar[_Block | None] = ContextVar("redislock.blocks", default=None)


def enter_block(lease: Lease, task: object) -> None:
    """Notes that a thread or task holds this lease until the end of a block, where it is released."""
    lease.block_of = task
    outer = _innermost.get()

    if outer is not None and outer.room == 0:
        leases = _held_by(task)
        outer = None
        for held in leases:
            outer = _Block(weakref.ref(held), outer, room=len(leases))

    _innermost.set(_Block(weakref.ref(lease), outer, room=outer.room - 1 if outer else 0))


def owners_in_blocks(link: Link) -> list[bytes]:
    """The owners that can't release before the caller's wait for this lock has ended."""
    return [lease.owner for lease in _kept_during_wait(link)][-MOST:]


def describe_cycle(link: Link, reply: str) -> str:
    """The server's error DEADLOCK, with advice if the caller waits for a lock that it holds itself."""
    if not any(_has_common_key(lease, link) for lease in _kept_during_wait(link)):
        return reply

    return f"{reply}. This thread or task holds the lock already. To take it again, give both locks `reentrant=True`"


def _kept_during_wait(link: Link) -> list[Lease]:
    """The caller's leases that don't end before its wait for this lock does."""
    leases = [lease for lease in _held_by(link.task()) if not lease.is_lost()]

    # A program may leave a lock to expire, and wait for it again.
    return [lease for lease in leases if lease.renews or not _has_common_key(lease, link)]


def _has_common_key(lease: Lease, link: Link) -> bool:
    return not lease.link.encoded_keys().isdisjoint(link.encoded_keys())


def _held_by(task: object) -> list[Lease]:
    """The leases of the task's open blocks, the outermost first."""
    leases = []
    block = _innermost.get()

    while block is not None:
        lease = block.lease()
        # A forked child goes on in its parent's blocks, but the parent releases their locks.
        if lease and not lease.released and lease.block_of == task and lease.pid == os.getpid():
            leases.append(lease)
        block = block.outer

    return leases[::-1]
