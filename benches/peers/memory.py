"""How many bytes of the server's memory a held lock and a waiter take."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import commands
from commands import Command, at_key
from figures import Table

from kit.paths import MODULE, VERSIONS
from kit.resp import Connection, encode, info_fields
from kit.server import Server
from kit.waiting import until

LOCKS = 10_000
CONNECTIONS = 1_000
# So few that the connection's buffers don't grow.
PIPELINE = 50


def memory() -> Table:
    locks = {
        "SET": held(None, commands.SET_NX),
        "redislock": held(MODULE, commands.LIBRARY_ACQUIRE),
        "bare": held(MODULE, commands.BARE_ACQUIRE),
        "Lua reentrant": held(None, commands.LUA_REENTRANT_ACQUIRE),
    }
    waiters = {
        "BLPOP": blocked(None, [("BLPOP", "list", 0)] * CONNECTIONS),
        "mailbox": waiting_by_mailbox(),
        "blocking": blocked(MODULE, [wait(number) for number in range(CONNECTIONS)]),
    }

    return {
        "a held lock": {name: {"bytes": round(size)} for name, size in locks.items()},
        "a waiter": {name: {"bytes": round(size)} for name, size in waiters.items()},
    }


@contextmanager
def new_server(module: Path | None) -> Iterator[tuple[Server, Connection]]:
    """With the module, the lock `busy` is held."""
    with Server(VERSIONS[0], module=module) as server, closing(Connection(server.port)) as connection:
        for script in commands.SCRIPTS:
            connection.call("SCRIPT", "LOAD", script)
        if module:
            connection.call("LOCK.REENTER", "busy", "holder", commands.LONG_TTL)

        # The first use of a command allocates its statistics.
        used(connection)
        yield server, connection


def used(connection: Connection) -> int:
    return int(info_fields(connection.call("INFO", "memory"))["used_memory"])


def wait(number: int) -> Command:
    """A request for the lock `busy`, by an owner as long as those of the client libraries."""
    owner = f"{number:0{len(commands.OWNER)}}"
    return ("LOCK.REENTER", "busy", owner, commands.TTL, "WAIT", commands.LONG_TTL, "HOLD", 1)


def replies_to(connection: Connection, requests: list[Command]) -> Iterator[object]:
    for first in range(0, len(requests), PIPELINE):
        pipeline = requests[first : first + PIPELINE]
        connection.socket.sendall(b"".join(encode(*request) for request in pipeline))
        yield from (connection.read() for _ in pipeline)


def held(module: Path | None, acquire: Command) -> float:
    with new_server(module) as (_, connection):
        connection.call(*at_key(acquire, -1))
        before = used(connection)

        if None in replies_to(connection, [at_key(acquire, number) for number in range(LOCKS)]):
            raise RuntimeError("a free lock was refused")

        # Meanwhile the server finishes rehashing, and frees its smaller hash tables.
        time.sleep(1)
        return (used(connection) - before) / LOCKS


def waiting_by_mailbox() -> float:
    with new_server(MODULE) as (_, connection):
        mailbox, *_ = connection.call("LOCK.NEXT", "NEW", 0)
        before = used(connection)

        for first in range(1, LOCKS, PIPELINE):
            requests = [(*wait(number), "VIA", mailbox, number) for number in range(first, first + PIPELINE)]
            if set(replies_to(connection, requests)) != {"PENDING"}:
                raise RuntimeError("a request does not wait")

            # A mailbox that nobody reads expires.
            connection.call("LOCK.NEXT", mailbox, 0)

        return (used(connection) - before) / LOCKS


def blocked(module: Path | None, requests: list[Command]) -> float:
    """Each request blocks a connection of its own, whose memory is included."""
    with new_server(module) as (server, control), ExitStack() as stack:
        before = used(control)

        for request in requests:
            stack.enter_context(closing(Connection(server.port))).send(*request)
        until(lambda: info_fields(control.call("INFO", "clients"))["blocked_clients"] == str(len(requests)), "all wait")

        # The server gives unused buffers of a connection back after some seconds.
        time.sleep(4)
        return (used(control) - before) / len(requests)
