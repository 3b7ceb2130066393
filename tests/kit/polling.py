"""Questions to a server that may be down or changing its role, for a caller that asks again."""

import contextlib
from typing import Any

from .resp import Connection, ServerError
from .server import Server


def ask(port: int, *words: object) -> Any:
    """The reply to one command, or None if there is none or an error."""
    with contextlib.suppress(OSError, ServerError), contextlib.closing(Connection(port, 2)) as connection:
        return connection.call(*words)
    return None


def says(server: Server, text: str) -> bool:
    """Whether INFO has this text about replication."""
    return text in (ask(server.port, "INFO", "replication") or "")
