"""What a lock needs of a client, and connections of its own beside the client's."""

import abc
import os
import re
import select
import socket
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import cache, partial
from importlib import import_module
from inspect import Parameter, signature
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

from ._lease import now
from ._origin import origin

if TYPE_CHECKING:
    from ._keeper import Keeper

T = TypeVar("T")

# How long a connection of ours may take for a step that the server does at once, in seconds.
STALL = 5.0
# How many idle connections are kept for each of the client's pools, and for how many seconds.
KEPT = 8
IDLE = 15.0
# One of so many releases that find no idle connection of ours opens one. So a client that locks often saves the thread
# or task of each release, and a client that lives for one web request leaves no connection behind.
OPENS = 16
# A write of fewer bytes to an open connection never waits, so it needs no timeout.
SHORT = 4096
# Finds within half a minute that the other machine is gone.
_KEEPALIVE = {
    getattr(socket, name): value
    for name, value in {"TCP_KEEPIDLE": 15, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}.items()
    if hasattr(socket, name)
}
# Settings of the client's connections that a wait can't live with, or that belong to the client's pool.
_NOT_OURS = ("retry", "maint", "oss_", "orig_", "cache", "client_cache", "health_check")
# The server can't serve now, and may do so soon. The client makes classes of some codes, and leaves others in the text.
_PASSING_KINDS = ("OutOfMemoryError", "ReadOnlyError", "AskError", "TryAgainError", "ClusterError", "ClusterException")
_PASSING_CODES = re.compile(
    "(MOVED|ASK|TRYAGAIN|CLUSTERDOWN|UNBLOCKED|REPLACED|BUSY|MASTERDOWN|NOREPLICAS|MISCONF|QUEUEFULL) "
)
# What a server without the module says, and what the client of a cluster says for it.
_NO_MODULE = re.compile(r"(?i)unknown command .(lock\.\w+)|(lock\.\w+) command doesn't exist")


@cache
def errors_of(kind: type) -> Any:
    """The exceptions of the library that a client comes from: redis-py's, or valkey-py's."""
    roots = (base.__module__.partition(".")[0] for base in kind.__mro__)
    return import_module(next((root for root in roots if root in ("redis", "valkey")), "redis") + ".exceptions")


@cache
def pool_arguments(kind: type) -> tuple[str, ...]:
    """What `get_connection` of a pool must be given: older versions want the name of a command, newer ones warn."""
    name = signature(kind.get_connection).parameters.get("command_name")  # type: ignore[attr-defined]
    return ("LOCK",) if name is not None and name.default is Parameter.empty else ()


def pack(command: Sequence[object], encoder: Any) -> bytes:
    """A command as the server reads it. This is quicker than the client's own way."""
    parts = [b"*%d\r\n" % len(command)]
    for word in command:
        data = word if type(word) is bytes else encoder.encode(word)
        parts.append(b"$%d\r\n%b\r\n" % (len(data), data))
    return b"".join(parts)


class Connection(abc.ABC):
    """A connection without the client's timeouts and resends. Who meets any trouble but silence closes it."""

    def __init__(self, source: Any, errors: Any):
        self.silence = errors.TimeoutError
        self._refusal = errors.ResponseError
        options = {name: value for name, value in source.connection_kwargs.items() if not name.startswith(_NOT_OURS)}
        options["socket_timeout"] = STALL
        if "path" not in options:
            options["socket_connect_timeout"] = options.get("socket_connect_timeout") or STALL
            options |= {"socket_keepalive": True, "socket_keepalive_options": _KEEPALIVE}
        self.raw = source.connection_class(**options)
        # What CLIENT LIST shows: a name that the user has set, or who we are.
        self._name = None if options.get("client_name") else origin()
        _open.add(self)

    @abc.abstractmethod
    async def _send(self, data: bytes) -> None: ...

    @abc.abstractmethod
    async def read(self, limit: float | None) -> Any:
        """The next reply. Raises the client's TimeoutError after `limit` seconds; the connection stays open then."""

    async def send(self, *commands: Sequence[object]) -> None:
        """Sends commands. The first call connects."""
        if name := self._name:
            self._name = None
            await self.send(("CLIENT", "SETNAME", name))
            # Who may not name connections has some without a name.
            await self.reply(STALL)
        await self._send(b"".join([pack(command, self.raw.encoder) for command in commands]))

    async def reply(self, limit: float | None) -> Any:
        """As `read`, but returns an error of the server."""
        try:
            return await self.read(limit)
        except self._refusal as error:
            return error.with_traceback(None)

    @abc.abstractmethod
    async def close(self) -> None:
        """Closes the connection."""

    async def leave(self) -> None:
        """Closes a connection whose place in the server's line another one takes over, once the server has said so."""
        try:
            with suppress(Exception):
                await self.read(1.0)
        finally:
            await self.close()

    @abc.abstractmethod
    def fileno(self) -> int:
        """The file descriptor of the socket, or -1."""

    def is_open(self) -> bool:
        """False if the other side has closed this idle connection, which makes it readable."""
        if (number := self.fileno()) < 0:
            return False
        if not hasattr(select, "poll"):
            return not select.select([number], [], [], 0)[0]
        poll = select.poll()
        poll.register(number, select.POLLIN)
        return not poll.poll(0)

    def hang_up(self) -> None:
        """Ends the connection from any thread. Who reads from it notices, and closes it."""
        number = self.fileno()
        with suppress(OSError), socket.fromfd(number, socket.AF_INET, socket.SOCK_STREAM) as copy:
            # If the reader has closed the connection meanwhile, the number may be that of another one.
            if self.fileno() == number:
                copy.shutdown(socket.SHUT_RDWR)


_open: weakref.WeakSet[Connection] = weakref.WeakSet()


def _hang_up_in_child() -> None:
    """Closes a forked child's copies of our sockets: the server would take them for its parent, alive and waiting."""
    nothing = os.open(os.devnull, os.O_RDWR)
    for connection in list(_open):
        if (copy := connection.fileno()) >= 0:
            os.dup2(nothing, copy, inheritable=False)
    os.close(nothing)


def after_fork(begin_anew: Callable[[], None]) -> None:
    """Has a function called in each forked child, where there are such."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=begin_anew)


after_fork(_hang_up_in_child)


class Connections:
    """The connections of our own that are kept beside one pool of the client's."""

    def __init__(self, source: Any, link: "Link"):
        self.new = partial(link.connection_kind, source, link.errors)
        self.keeper = link.keeper
        # After so many seconds without a reply the client gives a request up.
        self.patience: float = source.connection_kwargs.get("socket_timeout") or STALL
        self.idle: list[Connection] = []
        self.idle_since = 0.0
        # After so many more releases that find no idle connection, a release opens one.
        self.opens_in = OPENS

    async def spare(self) -> Connection | None:
        """An idle connection that is still open."""
        try:
            while not (connection := self.idle.pop()).is_open():
                await connection.close()
        except IndexError:
            return None
        return connection

    async def take(self) -> Connection:
        """An idle connection, or a new one."""
        return await self.spare() or self.new()

    async def keep(self, connection: Connection) -> None:
        """Takes a connection back that owes no reply."""
        if len(self.idle) >= KEPT:
            return await connection.close()
        self.idle.append(connection)
        self.idle_since = now()
        self.keeper.sweep(self)

    async def drop(self, connection: Connection) -> None:
        """Closes a connection that failed. The idle ones may be dead for the same reason."""
        await connection.close()
        await self.clear()

    async def clear(self) -> None:
        """Closes what is idle."""
        while connection := await self.spare():
            await connection.close()

    async def exchange(
        self, commands: Sequence[Sequence[object]], limit: float, on: Connection | None = None
    ) -> list[Any]:
        """Sends commands once, and returns their replies, errors of the server among them. `limit` is for a reply."""
        connection = on or await self.take()
        try:
            await connection.send(*commands)
            replies = [await connection.reply(limit) for _ in commands]
        except BaseException:
            await self.drop(connection)
            raise
        await self.keep(connection)
        return replies


class Link(abc.ABC):
    """How one lock talks to its server. A front that blocks implements these, too: its coroutines never suspend."""

    connection_kind: type[Connection]

    def __init__(self, client: Any, name: Any):
        self.client = client
        self.name = name
        self.errors = errors_of(client.__class__)
        self.trouble = (self.errors.ConnectionError, self.errors.TimeoutError, OSError)

    @property
    @abc.abstractmethod
    def keeper(self) -> "Keeper":
        """Who looks after leases and connections in the background."""

    def connections(self) -> Connections:
        """The connections of our own to the server that has this key. A forked process and a new loop begin anew."""
        source = home = getattr(self.client, "connection_pool", None)
        name = "_redislock"
        if source is None:
            # A cluster's node has a client with a pool. With asyncio the node is the pool, and takes no attributes.
            source = self.client.get_node_from_key(self.name)
            if hasattr(self.client, "get_redis_connection"):
                source = home = self.client.get_redis_connection(source).connection_pool
            else:
                home, name = self.client, f"_redislock_{source.name}"
        connections: Connections | None = getattr(home, name, None)
        if connections is None or connections.keeper is not self.keeper:
            connections = Connections(source, self)
            setattr(home, name, connections)
        return connections

    def encode(self, token: object) -> bytes:
        """The bytes that the client sends for a token."""
        return token if isinstance(token, bytes) else bytes(self.client.get_encoder().encode(token))

    def fail(self, message: str, kind: str = "LockError") -> NoReturn:
        """Raises an error about this lock."""
        raise getattr(self.errors, kind)(message, lock_name=self.name)

    def may_pass(self, error: Exception) -> bool:
        """Whether the same request may work a little later."""
        if isinstance(error, self.trouble):
            return not isinstance(error, self.errors.AuthenticationError)
        kinds = (kind.__name__ for kind in type(error).__mro__)
        return any(kind.endswith(_PASSING_KINDS) for kind in kinds) or bool(_PASSING_CODES.match(str(error)))

    @abc.abstractmethod
    async def result(self, call: Any) -> Any:
        """The result of a call of the client or the lock: with asyncio it is awaited."""

    async def ask(self, *command: object) -> Any:
        """Runs a command as the client does, which may send it several times."""
        try:
            return await self.result(self.client.execute_command(*command))
        except Exception as error:
            if not (found := _NO_MODULE.match(str(error))):
                raise
            raise self.errors.ResponseError(
                f"unknown command '{found[1] or found[2]}': the server lacks the redislock module. `make release` in "
                "the source of redislock builds libredislock.so; start the server with `--loadmodule` and that file"
            ) from None

    async def known(self, reply: Awaitable[Any]) -> bool:
        """Whether the server knows the holder that a command names. It knows none where another value lies by now."""
        try:
            return await reply is not None
        except self.errors.ResponseError as error:
            if str(error).startswith("WRONGTYPE"):
                return False
            raise

    async def once(self, *command: object) -> Any:
        """Sends a command once, on a connection of the client's."""
        pool = getattr(self.client, "connection_pool", None)
        if pool is None:
            return await self.once_on_ours(*command)
        connection = await self.result(pool.get_connection(*pool_arguments(pool.__class__)))
        try:
            await self.result(connection.send_command(*command))
            return await self.result(connection.read_response())
        finally:
            await self.result(pool.release(connection))

    @abc.abstractmethod
    async def sleep(self, seconds: float) -> None:
        """Lets time pass."""

    @abc.abstractmethod
    async def within(self, seconds: float, work: Coroutine[Any, Any, T]) -> T:
        """Runs something in the background, and waits for its result. Raises the client's TimeoutError after that."""

    async def once_on_ours(self, *command: object) -> Any:
        """As `once`, on a connection of ours. The client of a cluster learns of a moved slot by its own commands."""
        for attempt in (1, 2):
            (reply,) = await self.connections().exchange([command], STALL)
            if not isinstance(reply, Exception):
                return reply
            if attempt == 2 or not isinstance(reply, (self.errors.MovedError, self.errors.AskError)):
                raise reply
            await self.ask("EXISTS", self.name)
