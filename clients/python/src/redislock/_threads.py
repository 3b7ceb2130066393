"""The runtime for programs that block: threads, and blocking sockets."""

import math
import selectors
import socket
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, TypeVar

from ._clock import STALL, now
from ._keeper import REST, Keeper
from ._link import Link
from ._report import warn
from ._runtime import SHORT, Alarm, Connection, Signal, after_fork

T = TypeVar("T")

# The longest single wait, in seconds. A longer wait is split into several.
_LONGEST = 3600.0

# The same for the main thread. Python notices a Ctrl-C that comes just before a wait only when that wait ends.
_LONGEST_IN_MAIN_THREAD = 1.0


def run(work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine to its end in one go: what it awaits blocks, and never suspends."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise RuntimeError("a coroutine of the blocking front suspended")


def spawn(name: str, work: Callable[[], object]) -> threading.Thread:
    """Starts a thread that doesn't keep the process alive."""
    # Before Python 3.12 the start would hang.
    if sys.is_finalizing():
        raise RuntimeError("can't start a thread while Python shuts down")
    thread = threading.Thread(target=work, name=f"redislock-{name}", daemon=True)
    thread.start()
    return thread


class ThreadSignal(Signal):
    """A lock that is free while the signal is set."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        with suppress(RuntimeError):
            self._lock.release()

    async def wait(self, seconds: float) -> None:
        end = now() + seconds
        longest = _LONGEST_IN_MAIN_THREAD if threading.current_thread() is threading.main_thread() else _LONGEST

        while not self._lock.acquire(timeout=min(max(end - now(), 0.0), longest)):
            if now() >= end:
                return


class ThreadAlarm(Alarm):
    """A pair of sockets, since a thread can wait for several sockets at once."""

    def __init__(self) -> None:
        self._reader, self._writer = socket.socketpair()
        self._writer.setblocking(False)

    def set(self) -> None:
        with suppress(OSError):
            self._writer.send(b"!")

    async def wait(self, idle: Connection, seconds: float) -> bool:
        with selectors.DefaultSelector() as selector:
            selector.register(self._reader, selectors.EVENT_READ)
            selector.register(idle.fileno(), selectors.EVENT_READ)
            ready = [key.fileobj for key, _ in selector.select(seconds)]

        if self._reader in ready:
            self._reader.recv(4096)
        return idle.fileno() not in ready

    def close(self) -> None:
        self._reader.close()
        self._writer.close()


class ThreadConnection(Connection):
    """A connection that blocks."""

    async def _connect(self) -> None:
        self.raw.connect()

    async def _send(self, data: bytes) -> None:
        if len(data) >= SHORT:
            self.set_timeout(STALL)
        self.raw.send_packed_command([data], check_health=False)

    async def _read(self, limit: float | None) -> Any:
        self.set_timeout(limit)
        return self.raw.read_response(disconnect_on_error=False)

    async def has_unread_replies(self) -> bool:
        buffer: Any = getattr(getattr(self.raw, "_parser", None), "_buffer", None)
        # hiredis and TLS have buffers of their own, which only the library can look into.
        if type(self.raw._sock) is not socket.socket or not hasattr(buffer, "unread_bytes"):
            return bool(self.raw.can_read())

        # The library would make three system calls for this, and raise an exception.
        return bool(buffer.unread_bytes()) or not self.is_open()

    def set_timeout(self, timeout: float | None) -> None:
        # A change costs a system call.
        sock = self.raw._sock
        if sock is not None and sock.gettimeout() != timeout:
            sock.settimeout(timeout)

    async def close(self) -> None:
        self.raw.disconnect()

    def fileno(self) -> int:
        sock = self.raw._sock
        return -1 if sock is None else sock.fileno()


def finish_before(client: Any, close: Callable[..., Any]) -> Callable[..., Any]:
    """A `close` that first ends the client's waits, and finishes its releases."""

    def finish_and_close(*arguments: Any, **options: Any) -> Any:
        finish(client)
        return close(*arguments, **options)

    return finish_and_close


def finish(client: Any) -> None:
    """Ends the client's waits, and finishes its releases."""
    if keeper := _keepers.get("process"):
        run(keeper.closing.finish(client))


class ThreadKeeper(Keeper):
    """One thread for the process, which does nothing that can hang. Requests get threads of their own."""

    connection_class = ThreadConnection

    def __init__(self) -> None:
        super().__init__("close", finish_before)
        self._changed = threading.Condition(self.mutex)
        self._thread: threading.Thread | None = None

    def start(self, work: Coroutine[Any, Any, None]) -> threading.Thread:
        return spawn("request", lambda: run(work))

    def call(self, notice: Callable[[], object]) -> None:
        spawn("on-lost", notice)

    def signal(self) -> Signal:
        return ThreadSignal()

    def alarm(self) -> Alarm:
        return ThreadAlarm()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def within(self, seconds: float, work: Coroutine[Any, Any, T], timeout_error: type[Exception]) -> T:
        outcome: Future[T] = Future()

        def work_in_thread() -> None:
            try:
                outcome.set_result(run(work))
            except Exception as error:
                outcome.set_exception(error)

        try:
            spawn("request", work_in_thread).join(min(seconds, threading.TIMEOUT_MAX))
        except RuntimeError:
            # Programs release in `atexit` and `__del__`, where Python may start no thread.
            work_in_thread()

        if not outcome.done():
            raise timeout_error(f"No reply within {seconds:.1f} seconds")
        return outcome.result()

    def wake(self, moment: float) -> None:
        with self._changed:
            if moment < self._following:
                self._following = moment
                self._changed.notify()
            if self._thread is None:
                self._thread = spawn("keeper", self._run)

    def _run(self) -> None:
        while True:
            with self._changed:
                while (rest := self._following - now()) > 0:
                    self._changed.wait(None if math.isinf(rest) else min(rest, REST))
                self._following = math.inf
            try:
                self.wake(self.look())
            except Exception as error:
                warn("Looking after locks failed, and is tried again: %s", error)
                self.wake(now() + REST)


# The keeper is made at the first use, which is after gevent has patched `threading`. A forked child makes its own.
_keepers: dict[str, ThreadKeeper] = {}
after_fork(_keepers.clear)


class ThreadLink(Link):
    """A client that blocks."""

    @property
    def keeper(self) -> Keeper:
        return _keepers.get("process") or _keepers.setdefault("process", ThreadKeeper())

    async def result(self, call: Any) -> Any:
        return call

    def task(self) -> object:
        return threading.get_ident()

    def shares_client(self) -> bool:
        # Only newer libraries guard the connection of a `single_connection_client` against other threads.
        return getattr(self.client, "connection", None) is None or hasattr(self.client, "single_connection_lock")
