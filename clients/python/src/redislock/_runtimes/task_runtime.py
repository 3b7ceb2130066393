"""The runtime for asyncio: tasks, signals and connections of the running event loop."""

import asyncio
import math
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context
from typing import Any

from .._clock import STALL
from .._connecting.runtime_interface import SHORT, Alarm, Connection, Runtime, Signal


class TaskSignal(Signal):
    """An `asyncio.Event` with a timeout that needs no task."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self, seconds: float) -> None:
        timer = None if seconds == math.inf else asyncio.get_running_loop().call_later(seconds, self._event.set)
        try:
            await self._event.wait()
        finally:
            self._event.clear()
            if timer is not None:
                timer.cancel()


class TaskAlarm(Alarm):
    """A signal, and a read that only the end of the connection completes."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._signal = TaskSignal()

    def set(self) -> None:
        # The loop may be closed.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._signal.set)

    async def wait(self, idle: Connection, seconds: float) -> bool:
        read = self._loop.create_task(idle.raw._reader.read(1))
        read.add_done_callback(lambda _: None if read.cancelled() else self._signal.set())
        try:
            await self._signal.wait(seconds)
        finally:
            read.cancel()
            await asyncio.gather(read, return_exceptions=True)
        return read.cancelled()

    def close(self) -> None:
        pass


class TaskConnection(Connection):
    """A connection of an event loop."""

    private_attributes = ("_reader", "_writer")

    async def _complete(self, call: Any) -> None:
        await call

    async def _send(self, data: bytes) -> None:
        # A timeout costs a task.
        self.raw.socket_timeout = None if len(data) < SHORT else STALL
        await self.raw.send_packed_command([data], check_health=False)

    async def _read_once(self, limit: float | None) -> Any:
        self.raw.socket_timeout = limit
        return await self.raw.read_response(disconnect_on_error=False)

    async def close(self) -> None:
        await self.raw.disconnect(nowait=True)

    def fileno(self) -> int:
        writer = self.raw._writer
        if writer is None or writer.is_closing() or self.raw._reader.at_eof():
            return -1
        number: int = writer.get_extra_info("socket").fileno()
        return number


class TaskRuntime(Runtime):
    """The event loop in which it is made."""

    connection_class = TaskConnection

    def __init__(self) -> None:
        super().__init__()
        self.loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[Any]] = set()

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        Context().run(self._create_task, work)

    async def in_context[T](self, context: Context, work: Coroutine[Any, Any, T]) -> T:
        # A task inherits the context that creates it.
        return await context.copy().run(self._create_task, work)

    def _create_task[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def call(self, notice: Callable[[], object]) -> None:
        self.loop.call_soon_threadsafe(notice)

    def signal(self) -> Signal:
        return TaskSignal()

    def alarm(self) -> Alarm:
        return TaskAlarm()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def within[T](self, seconds: float, work: Coroutine[Any, Any, T], timeout_error: type[Exception]) -> T:
        # A task of its own lets a release finish although its caller is cancelled.
        task = self._create_task(work)
        loop = task.get_loop()
        woken = loop.create_future()

        def wake(_: object = None) -> None:
            # asyncio would log an error that comes after the caller has left.
            if task.done() and not task.cancelled():
                task.exception()
            if not woken.done():
                woken.set_result(None)

        task.add_done_callback(wake)
        timer = loop.call_later(seconds, wake)
        try:
            await woken
        finally:
            timer.cancel()

        if task.cancel():
            raise timeout_error(f"No reply within {seconds:.1f} seconds")
        return task.result()
