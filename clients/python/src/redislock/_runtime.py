"""The little that differs between threads and asyncio.

All logic is written once, as coroutines. With threads, whatever they await blocks, so they never suspend.
"""

import abc
import os
import select
import socket
import threading
import weakref
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, TypeVar

from ._clock import STALL
from ._origin import origin

T = TypeVar("T")

Command = Sequence[object]

# A write of fewer bytes to an open connection never waits, so it needs no timeout.
SHORT = 4096
# Finds within half a minute that the other machine is gone.
_KEEPALIVE = {
    getattr(socket, name): value
    for name, value in {"TCP_KEEPIDLE": 15, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}.items()
    if hasattr(socket, name)
}
# Settings of the client's connections that would resend a command, or that belong to the client's pool.
_NOT_OURS = ("retry", "maint", "oss_", "orig_", "cache", "client_cache", "health_check")


class Signal(abc.ABC):
    """Wakes the one thread or task that waits for it. If that is not waiting yet, its next wait returns at once."""

    @abc.abstractmethod
    def set(self) -> None:
        """Wakes the waiter."""

    @abc.abstractmethod
    async def wait(self, seconds: float) -> None:
        """Returns when the signal was set, or after `seconds`."""


class Alarm(abc.ABC):
    """A signal that can be awaited together with a connection, and be set from anywhere, also by a finalizer."""

    @abc.abstractmethod
    def set(self) -> None:
        """Wakes the waiter."""

    @abc.abstractmethod
    async def wait(self, idle: "Connection", seconds: float) -> bool:
        """Waits for the alarm, for `seconds` at most. Returns False as soon as the idle connection ends."""

    @abc.abstractmethod
    def close(self) -> None:
        """Frees what the alarm needs."""


class Connection(abc.ABC):
    """A connection of the library, used without the client's timeouts and resends. After trouble, close it."""

    def __init__(self, raw: Any, errors: Any):
        self.raw = raw
        self._errors = errors

    @classmethod
    async def open(cls, source: Any, errors: Any) -> "Connection":
        """Opens a private connection with the present settings of a pool, or of a cluster's node."""
        options = {name: value for name, value in source.connection_kwargs.items() if not name.startswith(_NOT_OURS)}
        options["socket_timeout"] = STALL
        if "path" not in options:
            options["socket_connect_timeout"] = options.get("socket_connect_timeout") or STALL
            options["socket_keepalive"] = True
            options["socket_keepalive_options"] = _KEEPALIVE

        connection = cls(source.connection_class(**options), errors)
        _private.add(connection)
        try:
            # Only `connect` asks Sentinel for the address. A first command would connect to the default address.
            await connection._connect()
            if not options.get("client_name"):
                # A user who may not name connections gets an error as the reply, which does no harm.
                await connection.exchange([("CLIENT", "SETNAME", origin())], STALL)
        except BaseException:
            await connection.close()
            raise
        return connection

    async def call(self, command: Command, limit: float | None) -> Any:
        """Sends a command once, and returns its reply. Raises the library's TimeoutError after `limit` seconds."""
        await self._send(self._pack(command))
        return await self._read(limit)

    async def exchange(self, commands: Sequence[Command], limit: float) -> list[Any]:
        """Sends commands in one go, and returns their replies, errors of the server among them."""
        await self._send(b"".join([self._pack(command) for command in commands]))
        replies = []
        for _ in commands:
            try:
                replies.append(await self._read(limit))
            except self._errors.ResponseError as error:
                replies.append(error.with_traceback(None))
        return replies

    def _pack(self, command: Command) -> bytes:
        """A command as the server reads it. This is quicker than the library's own way."""
        parts = [b"*%d\r\n" % len(command)]
        for word in command:
            data = word if type(word) is bytes else self.raw.encoder.encode(word)
            parts.append(b"$%d\r\n%b\r\n" % (len(data), data))
        return b"".join(parts)

    def is_open(self) -> bool:
        """False if the other side has closed this idle connection, which makes it readable."""
        number = self.fileno()
        if number < 0:
            return False
        if not hasattr(select, "poll"):
            readable, _, _ = select.select([number], [], [], 0)
            return not readable
        poll = select.poll()
        poll.register(number, select.POLLIN)
        return not poll.poll(0)

    def hang_up(self) -> None:
        """Ends the connection from any thread or task. Whoever reads from it notices, and closes it."""
        number = self.fileno()
        with suppress(OSError, ValueError), socket.fromfd(number, socket.AF_INET, socket.SOCK_STREAM) as copy:
            # If the reader has closed the connection meanwhile, the number may be that of another one.
            if self.fileno() == number:
                copy.shutdown(socket.SHUT_RDWR)

    @abc.abstractmethod
    async def _connect(self) -> None: ...

    @abc.abstractmethod
    async def _send(self, data: bytes) -> None: ...

    @abc.abstractmethod
    async def _read(self, limit: float | None) -> Any: ...

    @abc.abstractmethod
    async def has_unread_replies(self) -> bool:
        """Whether replies to earlier commands are buffered. If so, the connection must be closed."""

    @abc.abstractmethod
    def set_timeout(self, timeout: float | None) -> None:
        """Sets the timeout of the next reads and writes."""

    @abc.abstractmethod
    async def close(self) -> None:
        """Closes the connection."""

    @abc.abstractmethod
    def fileno(self) -> int:
        """The file descriptor of the socket, or -1."""


class Runtime(abc.ABC):
    """The threads of one process, or one event loop."""

    connection_class: type[Connection]

    def __init__(self) -> None:
        # Guards short changes of shared state. It is never held across an `await`.
        self.mutex = threading.RLock()

    @abc.abstractmethod
    def start(self, work: Coroutine[Any, Any, None]) -> object:
        """Runs something in the background, and returns the thread or task."""

    @abc.abstractmethod
    def call(self, notice: Callable[[], object]) -> None:
        """Calls a function of the program's, without waiting for it."""

    @abc.abstractmethod
    def signal(self) -> Signal:
        """A new signal."""

    @abc.abstractmethod
    def alarm(self) -> Alarm:
        """A new alarm."""

    @abc.abstractmethod
    async def sleep(self, seconds: float) -> None:
        """Lets time pass."""

    @abc.abstractmethod
    async def within(self, seconds: float, work: Coroutine[Any, Any, T], timeout_error: type[Exception]) -> T:
        """Waits for `work` for `seconds` at most. A task is cancelled then, but a thread goes on."""


_private: weakref.WeakSet[Connection] = weakref.WeakSet()


def _hang_up_in_child() -> None:
    """Closes a forked child's copies of our sockets: the server would take them for its parent, alive and waiting."""
    nothing = os.open(os.devnull, os.O_RDWR)
    for connection in list(_private):
        if (copy := connection.fileno()) >= 0:
            os.dup2(nothing, copy, inheritable=False)
    os.close(nothing)


def after_fork(begin_anew: Callable[[], None]) -> None:
    """Has a function called in each forked child, on systems that fork."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=begin_anew)


after_fork(_hang_up_in_child)
