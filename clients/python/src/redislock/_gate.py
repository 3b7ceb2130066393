"""Limits how many lock commands are in flight, so that a crowd of waiters doesn't fill the program's pool."""

from collections import OrderedDict

from ._clock import STALL, now
from ._runtime import Runtime, Signal

WIDTH = 8
# The longest time between two looks for commands that hang, in seconds.
RECHECK = 30.0


class Gate:
    """A semaphore for the commands to one server. Urgent ones, which are renewals and releases, go first."""

    def __init__(self, runtime: Runtime, pool_size: int, timeout_error: type[Exception]):
        self._runtime = runtime
        self._timeout_error = timeout_error
        # At least half of the pool stays the program's.
        self.width = max(1, min(WIDTH, pool_size // 2))
        # The permits that are in use, each with the time when it was given.
        self._permits: dict[object, float] = {}
        self._urgent: OrderedDict[object, Signal] = OrderedDict()
        self._ordinary: OrderedDict[object, Signal] = OrderedDict()
        self.answered_at = 0.0
        self._forgot_at = 0.0

    def is_full(self) -> bool:
        """Whether a command would have to wait for a permit."""
        return len(self._permits) >= self.width

    async def enter(self, urgent: bool, deadline: float) -> object:
        """Returns a permit for `leave`. Raises after `deadline`, but only if the server has stopped answering."""
        permit = object()
        with self._runtime.mutex:
            if len(self._permits) < self.width:
                self._permits[permit] = now()
                return permit
            queue = self._urgent if urgent else self._ordinary
            signal = queue[permit] = self._runtime.signal()

        try:
            await self._wait(permit, signal, deadline)
        except BaseException:
            with self._runtime.mutex:
                queue.pop(permit, None)
                self.leave(permit, answered=False)
            raise
        return permit

    def leave(self, permit: object, answered: bool) -> None:
        """Gives a permit back."""
        with self._runtime.mutex:
            if answered:
                self.answered_at = now()
            self._permits.pop(permit, None)
            if self._urgent or self._ordinary:
                self._admit()

    async def _wait(self, permit: object, signal: Signal, deadline: float) -> None:
        began = now()
        while True:
            with self._runtime.mutex:
                self._forget_hung_command()
                if permit not in self._urgent and permit not in self._ordinary:
                    return
                is_first = len(self._urgent) + len(self._ordinary) <= self.width

            patience = max(deadline, began + STALL, self.answered_at + STALL) - now()
            if patience <= 0:
                raise self._timeout_error(f"The server has answered no lock command for {STALL:.0f} seconds")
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
        while len(self._permits) < self.width and (queue := self._urgent or self._ordinary):
            permit, signal = queue.popitem(last=False)
            self._permits[permit] = now()
            signal.set()
