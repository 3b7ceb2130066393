"""The stand-in for the event loop of gevent or eventlet."""

import math
from collections.abc import Coroutine
from functools import partial
from typing import Any

from .._clock import now
from .._connecting.runtime_interface import Signal
from .._holding.background_schedule import MAX_SLEEP, BackgroundScheduler
from .greenlets import spawn_greenlet, yield_for
from .stand_in import PACES_UNTIL_STALL, StandIn, StandInSchedule, overdue_at
from .thread_runtime import ThreadRuntime, ThreadSignal, run

# While a renewal is under way, the scheduler shows so often that its loop runs. `Lease.pace` is the unit.
PACES_UNTIL_HEARTBEAT = 0.5


class GreenletStandIn(StandIn):
    """Renews from greenlets. No thread may call into eventlet's loop, so it listens for the scheduler's heartbeat."""

    def __init__(self, scheduler: BackgroundScheduler):
        super().__init__(scheduler)
        self._heartbeat_at = -math.inf

    def note_heartbeat(self) -> float:
        """The scheduler's greenlet runs. Returns when it must run again."""
        moment = self._heartbeat_at = now()
        is_renewing = any(moment >= overdue_at(lease) - 2 * lease.pace for lease in self._renewed())
        return moment + PACES_UNTIL_HEARTBEAT * self._pace() if is_renewing else math.inf

    def _stands_still(self) -> bool:
        return now() > self._heartbeat_at + (PACES_UNTIL_HEARTBEAT + PACES_UNTIL_STALL) * self._pace()

    def _act(self) -> None:
        schedule = _GreenletSchedule(self._scheduler)
        try:
            run(self._renew_overdue(schedule))
        finally:
            schedule.kill_commands()


class _GreenletSchedule(StandInSchedule, ThreadRuntime):
    """Its commands are greenlets of the stand-in's thread."""

    def __init__(self, scheduler: BackgroundScheduler):
        super().__init__(scheduler)
        self._commands: set[Any] = set()

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        command = spawn_greenlet(partial(run, work))
        self._commands.add(command)
        command.link(self._commands.discard)

    def signal(self) -> Signal:
        return _PlainSignal()

    async def sleep(self, seconds: float) -> None:
        yield_for(seconds)

    def kill_commands(self) -> None:
        """Ends the commands that hang, which closes their connections."""
        while self._commands:
            # A coroutine that has never been started would warn.
            yield_for(0)
            if self._commands:
                self._commands.pop().kill()


class _PlainSignal(ThreadSignal):
    """Waits without the slices of `block_in_slices`, which ask `threading` for the current thread."""

    async def wait(self, seconds: float) -> None:
        end = now() + seconds
        while (left := end - now()) > 0 and not self._block(min(left, MAX_SLEEP)):
            pass
