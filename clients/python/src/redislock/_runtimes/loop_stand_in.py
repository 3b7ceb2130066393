"""The stand-in for an event loop of asyncio."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from typing import Any

from .._holding.background_schedule import BackgroundScheduler
from .._holding.holds_by_caller import is_running
from .._holding.lease import Lease
from .native_threads import native_sleep, spawn_background
from .stand_in import PACES_UNTIL_STALL, StandIn, StandInSchedule
from .task_runtime import TaskRuntime


class LoopStandIn(StandIn):
    """Asks the loop with a callback, and renews from tasks."""

    def __init__(self, scheduler: BackgroundScheduler, loop: asyncio.AbstractEventLoop):
        super().__init__(scheduler)
        self._loop = loop
        self._is_stopped = False
        # False while the loop has not run the thread's latest callback.
        self._has_answered = True

    def stop(self) -> None:
        """The loop shuts down, so its leases are left to expire."""
        self._is_stopped = True

    def _renewed(self) -> Iterator[Lease]:
        if not self._is_stopped and not self._loop.is_closed():
            yield from super()._renewed()

    def _overdue(self) -> list[Lease]:
        leases = super()._overdue()
        if self._loop.is_running():
            return leases

        # After `run_until_complete(lock.acquire())`, the program works under the lock. But a task that is left in a
        # stopped loop does not, and may never go on to its release.
        return [lease for lease in leases if not is_running(lease.caller)]

    def _stands_still(self) -> bool:
        if self._has_answered:
            self._has_answered = False
            # The loop may have been closed just now.
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._answer)

        native_sleep(PACES_UNTIL_STALL * self._pace())
        return not self._has_answered

    def _answer(self) -> None:
        self._has_answered = True

    def _act(self) -> None:
        # `asyncio.run` would end with a `threading.Thread`, whose locks may be patched.
        with closing(asyncio.new_event_loop()) as loop:
            loop.set_default_executor(_Executor())
            loop.run_until_complete(self._act_in_own_loop())

    async def _act_in_own_loop(self) -> None:
        # A link finds its scheduler by the running loop. With a new one, it would replace the state of its server.
        loop: Any = asyncio.get_running_loop()
        loop._redislock = self._scheduler

        try:
            await self._renew_overdue(_TaskSchedule(self._scheduler))
        finally:
            while commands := asyncio.all_tasks() - {asyncio.current_task()}:
                await asyncio.gather(*(task for task in commands if task.cancel()), return_exceptions=True)


class _TaskSchedule(StandInSchedule, TaskRuntime):
    """Its commands are tasks."""


class _Executor(ThreadPoolExecutor):
    """Looks up names and credentials. Under gevent, each thread of the usual executor would leak an event loop."""

    def submit[T](self, function: Callable[..., T], /, *arguments: Any, **options: Any) -> Future[T]:
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()

        def call() -> None:
            try:
                future.set_result(function(*arguments, **options))
            except Exception as error:
                future.set_exception(error)

        spawn_background("lookup", call)
        return future
