"""Who holds a lock, as LOCK.INFO tells."""

from dataclasses import dataclass
from typing import Any

from ._connecting.client_library import text_of
from ._connecting.link import Call, Link
from ._connecting.replies import reject
from ._connecting.retries import query
from ._origin import parse_owner


@dataclass(frozen=True)
class Holder:
    """One holder of a key, as `Lock.holders` returns it.

    >>> with client.lock("report", timeout=10, label="monthly") as lock:
    ...     [(holder.label, holder.mode) for holder in lock.holders()]
    [('monthly', 'exclusive')]
    """

    key: Any
    """The name of the lock, as the program gave it."""
    mode: str
    """`exclusive`, `shared`, or `foreign` for a lock of another library."""
    owner: str | None
    """The name by which the server knows the holder. None for a foreign lock."""
    label: str
    """The holder's label. Empty if it has none."""
    host: str | None
    """The holder's host name. None if the program supplied the owner, or the lock is foreign."""
    process: int | None
    """The process id on that host. None if `host` is None."""
    fence: int | None
    """The fencing token. None for a foreign lock."""
    age: float | None
    """Seconds since the grant. None for a foreign lock."""
    time_left: float | None
    """Seconds until the lease expires. None for a foreign lock that never expires."""
    permits: int = 1
    """How many permits of a semaphore the holder has."""


async def holders_of(link: Link) -> list[Holder]:
    """The holders of each key of a lock."""
    holders = []
    for key in link.keys:
        # An owner may be any bytes, so a client that decodes replies must not decode this one.
        reply = await query(link, Call.TRY, "LOCK.INFO", key, NEVER_DECODE=True)
        if reply is None:
            continue

        info = _fields(link, reply)
        if "mode" not in info or "holders" not in info:
            reject(link, "LOCK.INFO", reply)
        holders += [_holder(key, text_of(info["mode"]), _fields(link, entry)) for entry in info["holders"]]
    return holders


def _fields(link: Link, reply: object) -> dict[str, Any]:
    """A map of RESP3, or the flat array that stands for it in RESP2."""
    if isinstance(reply, list) and len(reply) % 2 == 0:
        reply = dict(zip(reply[::2], reply[1::2], strict=True))
    if not isinstance(reply, dict) or not all(isinstance(name, bytes | str) for name in reply):
        reject(link, "LOCK.INFO", reply)
    return {text_of(name): value for name, value in reply.items()}


def _holder(key: Any, mode: str, fields: dict[str, Any]) -> Holder:
    owner = text_of(fields["owner"]) if "owner" in fields else None
    parts = parse_owner(owner or "")

    return Holder(
        key=key,
        mode=mode,
        owner=owner,
        label=parts.label,
        host=parts.host,
        process=parts.process,
        fence=fields.get("fence"),
        age=_seconds(fields.get("held")),
        time_left=_seconds(fields.get("ttl")),
        permits=fields.get("permits", 1),
    )


def _seconds(milliseconds: int | None) -> float | None:
    return None if milliseconds is None or milliseconds < 0 else milliseconds / 1000
