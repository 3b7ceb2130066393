"""Finds a lock's primary without the program's client, which may wait for minutes for a machine that has died.

Nothing is remembered here: each search begins with the addresses that the client has.
"""

import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple

from .._clock import STALL
from .client_library import text_of
from .link import Link
from .runtime_interface import Address

# So many members of a cluster are asked at a time. They are chosen at random, so dead ones hold up no later search.
MEMBERS = 5


class Answer(NamedTuple):
    """What one Sentinel, or one member of a cluster, believes."""

    # The pool or node whose settings fit the primaries.
    source: Any
    # The primary for a key, if it has one.
    primary_of: Callable[[Any], Address | None]


Question = Callable[[], Awaitable[Answer]]


def questions_for(link: Link) -> dict[object, Question]:
    """A question for each Sentinel, or for some members of the cluster, by who is asked."""
    if link.pool is not None:
        sentinels = link.pool.sentinel_manager.sentinels
        return {id(sentinel): partial(_ask_sentinel, link, sentinel) for sentinel in sentinels}

    known = [*link.client.nodes_manager.startup_nodes.values(), *link.client.get_nodes()]
    random.SystemRandom().shuffle(known)
    members = [*{member.name: member for member in known}.values()]
    return {member.name: partial(_ask_member, link, member) for member in members[:MEMBERS]}


async def _ask_sentinel(link: Link, sentinel: Any) -> Answer:
    address = await link.ask_sentinels([sentinel])
    return Answer(link.pool, lambda _: address)


async def _ask_member(link: Link, member: Any) -> Answer:
    source = link.source_of(member)
    connection = await link.connect(source=source)
    try:
        ranges = await connection.call(("CLUSTER", "SLOTS"), STALL)
    finally:
        await connection.close()

    def primary_of(key: Any) -> Address | None:
        slot = link.client.keyslot(key)

        for first, last, (host, port, *_), *_ in ranges:
            if first <= slot <= last:
                # A member leaves the host out if it is the one by which the member was reached.
                return Address(*link.client.nodes_manager.remap_host_port(text_of(host or member.host), port))
        return None

    return Answer(source, primary_of)
