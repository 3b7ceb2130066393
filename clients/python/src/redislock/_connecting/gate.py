"""Limits how many lock commands are in flight, so that a crowd of waiters doesn't fill the program's pool."""

from collections import OrderedDict
from enum import IntEnum

from .._clock import STALL, now
from .runtime_interface import Runtime, Signal

WIDTH = 8
# The longest time between two looks for commands that hang, in seconds.
RECHECK = 30.0


class Priority(IntEnum):
    """The order in which commands get through the gate."""

    # A lease is lost if its renewal waits behind a crowd.
    BACKGROUND = 0
    HOLDER = 1
    REQUEST = 2


class Gate:
    """A semaphore for the commands to one server."""

    def __init__(self, runtime: Runtime, pool_size: int, timeout_error: type[Exception]):
        self._runtime = runtime
        self._timeout_error = timeout_error
        # At least half of the pool stays the program's.
        self.width = max(1, min(WIDTH, pool_size // 2))
        # The permits that are in use, each with the time when it was given.
        self._permits: dict[object, float] = {}
        self._queues: list[OrderedDict[object, Signal]] = [OrderedDict() for _ in Priority]
        # When a command last got its reply, and when the client last gave up waiting for one.
        self.answered_at = 0.0
        self.timed_out_at = 0.0
        self._forgot_at = 0.0

    def is_full(self) -> bool:
        """Whether a command would have to wait for a permit."""
        return len(self._permits) >= self.width

    def try_enter(self) -> object | None:
        """Returns a permit for `leave`, if one is free."""
        with self._runtime.mutex:
            if len(self._permits) >= self.width:
                return None

            permit = object()
            self._permits[permit] = now()
            return permit

    async def enter(self, priority: Priority, deadline: float, silence: float) -> object:
        """Waits for a permit. Raises after `deadline`, but only when nothing was answered for `silence` seconds."""
        permit = object()
        queue = self._queues[priority]
        with self._runtime.mutex:
            signal = queue[permit] = self._runtime.signal()
            self._admit()

        try:
            await self._wait(permit, signal, deadline, silence)
        except BaseException:
            with self._runtime.mutex:
                queue.pop(permit, None)
                self.leave(permit)
            raise
        return permit

    def leave(self, permit: object) -> None:
        """Gives a permit back."""
        with self._runtime.mutex:
            self._permits.pop(permit, None)
            if any(self._queues):
                self._admit()

    async def _wait(self, permit: object, signal: Signal, deadline: float, silence: float) -> None:
        began = now()
        while True:
            with self._runtime.mutex:
                self._forget_hung_command()
                if not any(permit in queue for queue in self._queues):
                    return
                is_first = sum(map(len, self._queues)) <= self.width

            patience = max(deadline, began + silence, self.answered_at + silence) - now()
            if patience <= 0:
                raise self._timeout_error(f"The server has answered no lock command for {silence:.1f} seconds")
            # It is enough that a few of a crowd look often.
            await signal.wait(min(patience, STALL if is_first else RECHECK))

    def _forget_hung_command(self) -> None:
        """A client without a timeout can hang for ever on a dead connection, while new connections work.

        Only one permit is written off at a time, since it may be this process that stood still.
        """
        long_ago = now() - STALL
        oldest = next(iter(self._permits), None)
        if oldest is not None and max(self._permits[oldest], self._forgot_at) < long_ago:
            self._forgot_at = now()
            del self._permits[oldest]
            self._admit()

    def _admit(self) -> None:
        while len(self._permits) < self.width and (queue := next(filter(None, self._queues), None)):
            permit, signal = queue.popitem(last=False)
            self._permits[permit] = now()
            signal.set()
