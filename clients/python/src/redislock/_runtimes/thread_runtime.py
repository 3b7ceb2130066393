"""The runtime for programs that block: threads, and blocking sockets."""

import os
import selectors
import socket
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any

from .._clock import STALL
from .._connecting.runtime_interface import SHORT, Alarm, BlockingSignal, Connection, Runtime, Signal, block_in_slices
from .greenlets import GreenletSignal, binds_sockets_to_threads, interrupt_after
from .native_threads import Job, spawn, spawn_background

# A worker thread ends after so many seconds without a job.
_IDLE = 10.0


def run[T](work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine to its end in one go: what it awaits blocks, and never suspends."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise RuntimeError("a coroutine of the blocking front suspended")


class _Inbox:
    """Passes one job to a worker. gevent may patch `queue` alone, which then fails between threads."""

    def __init__(self) -> None:
        self.jobs: list[Job] = []
        self.is_filled = threading.Lock()
        self.is_filled.acquire()


class Workers:
    """Threads that are used again. A job may hang, so it never waits for a thread: another one starts if none is idle.

    Python joins the threads of a ThreadPoolExecutor at its exit, where such a job would keep the process alive.
    """

    def __init__(self) -> None:
        # The inbox of each idle thread. Appending, popping and removing are atomic.
        self._idle: list[_Inbox] = []
        self._pid = os.getpid()

    def submit(self, job: Job) -> bool:
        """Starts a job. False if there is no thread for it, as while Python shuts down."""
        if sys.is_finalizing():
            return False

        try:
            inbox = self._idle.pop()
        except IndexError:
            inbox = _Inbox()
            try:
                spawn_background("worker", lambda: self._serve(inbox))
            except RuntimeError:
                return False

        inbox.jobs.append(job)
        inbox.is_filled.release()
        return True

    def _serve(self, inbox: _Inbox) -> None:
        while True:
            has_job = inbox.is_filled.acquire(timeout=_IDLE)
            # A greenlet lives on in a forked child, but the job is the parent's.
            if self._pid != os.getpid():
                return

            if has_job:
                # No variable keeps the job, which may refer to a lock that the program drops.
                inbox.jobs.pop()()
                self._idle.append(inbox)
                continue

            # If the inbox is not in the list, a job is on its way.
            with suppress(ValueError):
                self._idle.remove(inbox)
                return


class ThreadSignal(BlockingSignal):
    """A lock that is free while the signal is set."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        with suppress(RuntimeError):
            self._lock.release()

    def _block(self, seconds: float) -> bool:
        return self._lock.acquire(timeout=seconds)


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

    private_attributes = ("_sock",)

    async def _complete(self, call: Any) -> None:
        pass

    async def _send(self, data: bytes) -> None:
        if len(data) >= SHORT:
            self._set_timeout(STALL)
        self.raw.send_packed_command([data], check_health=False)

    async def _read_once(self, limit: float | None) -> Any:
        self._set_timeout(limit)
        return self.raw.read_response(disconnect_on_error=False)

    def _set_timeout(self, timeout: float | None) -> None:
        # A change costs a system call.
        sock = self.raw._sock
        if sock is not None and sock.gettimeout() != timeout:
            sock.settimeout(timeout)

    async def close(self) -> None:
        self.raw.disconnect()

    def fileno(self) -> int:
        sock = self.raw._sock
        return -1 if sock is None else sock.fileno()


class ThreadRuntime(Runtime):
    """Requests run in worker threads."""

    connection_class = ThreadConnection

    def __init__(self) -> None:
        super().__init__()
        self._workers = Workers()

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        if not self._workers.submit(lambda: Context().run(run, work)):
            work.close()
            raise RuntimeError("can't start a thread")

    async def in_context[T](self, context: Context, work: Coroutine[Any, Any, T]) -> T:
        return context.copy().run(run, work)

    def call(self, notice: Callable[[], object]) -> None:
        spawn("on-lost", notice)

    def signal(self) -> Signal:
        return GreenletSignal() if binds_sockets_to_threads() else ThreadSignal()

    def alarm(self) -> Alarm:
        return ThreadAlarm()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def within[T](self, seconds: float, work: Coroutine[Any, Any, T], timeout_error: type[Exception]) -> T:
        if binds_sockets_to_threads():
            return await interrupt_after(seconds, work, timeout_error(f"No reply within {seconds:.1f} seconds"))

        # Nothing can interrupt a call of the client, so only another thread lets the caller leave in time.
        context = copy_context()
        done = threading.Lock()
        done.acquire()
        results: list[T] = []
        errors: list[BaseException] = []

        def job() -> None:
            try:
                results.append(context.run(run, work))
            except BaseException as error:
                errors.append(error)
            done.release()

        # Programs release in `atexit` and `__del__`, where Python may start no thread.
        if not self._workers.submit(job):
            return await work

        block_in_slices(partial(done.acquire, True), seconds)
        if errors:
            raise errors.pop()
        if not results:
            raise timeout_error(f"No reply within {seconds:.1f} seconds")
        return results.pop()
