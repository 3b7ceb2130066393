"""`reentrant=True`: a thread or task that holds a lock takes it again, and shares its lease.

The holds are counted here. The server knows of one, which the last release ends.
"""

import asyncio
import os
import sys
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from .._clock import now
from .._connecting.link import Link
from .._holding.background_schedule import GONE, Keeper
from .._holding.extension import extend
from .._holding.lease import Lease

# The reentrant leases of each thread or task. A context variable would pass them on to child tasks.
_leases: weakref.WeakKeyDictionary[object, weakref.WeakSet[Lease]] = weakref.WeakKeyDictionary()


def current_holder() -> object:
    """The running task, greenlet or thread. Tasks share a thread, and may use a blocking lock."""
    with suppress(RuntimeError):
        if task := asyncio.current_task():
            return task

    greenlet = sys.modules["greenlet"].getcurrent() if "greenlet" in sys.modules else None
    return threading.current_thread() if greenlet is None or greenlet.parent is None else greenlet


def allow_reentry(lease: Lease, holder: object) -> None:
    """Lets a thread or task enter this lease again, until its release."""
    _leases.setdefault(holder, weakref.WeakSet()).add(lease)


async def lease_to_share(wanted: Lease, keeper: Keeper, has_session: bool) -> Lease | None:
    """The caller's lease on this lock, which now covers the wanted one. None if the caller does not hold the lock."""
    link = wanted.link
    lease = await _own_lease(link, keeper)
    if lease is None:
        return None

    if problem := _mismatch(lease, wanted, has_session):
        link.fail(f"Cannot reenter a lock {problem}")

    if not lease.is_lost() and not lease.renews and lease.ends < now() + wanted.ttl / 1000:
        await extend(lease, keeper, wanted.ttl)
    return lease


def add_hold(lease: Lease, keeper: Keeper, on_lost: Callable[[], object] | None) -> bool:
    """Counts a further hold. False if the lease is over."""
    with keeper.mutex:
        if lease.released or lease.is_lost():
            return False

        if on_lost is not None:
            lease.on_lost += (on_lost,)
            if not keeper.is_tended(lease):
                keeper.watch(lease)

        lease.reentries += 1
        return True


def remove_hold(lease: Lease, keeper: Keeper, on_lost: Callable[[], object] | None) -> None:
    """Ends a hold that is not the last."""
    with keeper.mutex:
        lease.reentries -= 1

        if on_lost in lease.on_lost:
            position = lease.on_lost.index(on_lost)
            lease.on_lost = lease.on_lost[:position] + lease.on_lost[position + 1 :]


async def _own_lease(link: Link, keeper: Keeper) -> Lease | None:
    for lease in list(_leases.get(current_holder()) or ()):
        if lease.released or lease.pid != os.getpid() or type(lease.link) is not type(link):
            continue

        held_keys = _keys(lease.link)
        key = next((key for key in link.keys if link.encode(key) in held_keys), None)
        if key is None:
            continue

        # Only the server knows whether a name means the same lock for another client, or behind a hook.
        if not lease.is_lost() and await link.repeat(partial(lease.holds, link, key)):
            return lease

        if (link.pool or link.client) is (lease.link.pool or lease.link.client):
            if lease.is_lost():
                return lease
            if link is lease.link or not link.may_redirect():
                keeper.lose(lease, GONE)
                return lease
    return None


def _mismatch(held: Lease, wanted: Lease, has_session: bool) -> str | None:
    if not _keys(wanted.link) <= _keys(held.link):
        return "with more names than the outer lock has"
    if held.mode and held.mode != wanted.mode:
        return "that is held as a shared one, unless `shared`, `limit` and `permits` are the same"
    if wanted.renews and not held.renews:
        return "without a `timeout`, since the outer lock has one and is not renewed"
    if has_session and held.session is None:
        return "with `session=True`, since the outer lock has no session"
    return None


def _keys(link: Link) -> set[bytes]:
    return {link.encode(key) for key in link.keys}
