"""Ports that no other program gets, although several suites run side by side."""

import atexit
import socket
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

# Also for a server at another address of this machine. Otherwise another test's server could have its port here.
HOST = "127.0.0.1"
CLUSTER_BUS_OFFSET = 10_000
KEPT_AFTER_USE = 100

_used: deque[ExitStack] = deque()
_lasting = ExitStack()


@contextmanager
def reserved_port() -> Iterator[int]:
    """Keeps a port and that of its cluster bus bound. A program with SO_REUSEADDR can still listen there.

    The port stays reserved for a while after the block: clients go on calling a server that has ended, and must not
    reach the server of a later test.
    """
    sockets = ExitStack()
    port = _bind(sockets)

    try:
        yield port
    finally:
        _used.append(sockets)
        if len(_used) > KEPT_AFTER_USE:
            _used.popleft().close()


def free_port() -> int:
    """A port for a program that starts right away."""
    with reserved_port() as port:
        return port


def lasting_port(cleanup: ExitStack = _lasting) -> int:
    """A port that stays reserved until `cleanup` closes or this process ends, also while nothing listens there."""
    return _bind(cleanup.enter_context(ExitStack()))


def _bind(sockets: ExitStack) -> int:
    while True:
        server = sockets.enter_context(socket.socket())
        bus = sockets.enter_context(socket.socket())
        server.bind((HOST, 0))
        port: int = server.getsockname()[1]

        try:
            bus.bind((HOST, port + CLUSTER_BUS_OFFSET))
        except OSError, OverflowError:
            sockets.close()
            continue

        # This lets the server bind them. Set earlier, it would let two reservations share a port.
        for reserved in (server, bus):
            reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)

        return port


@atexit.register
def _close_all() -> None:
    _lasting.close()
    while _used:
        _used.pop().close()
