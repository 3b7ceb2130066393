"""Another application, which writes all the time, and checks that its acknowledged writes are still there."""

import itertools
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress

from .resp import ServerError
from .waiting import until

PAUSE_SECONDS = 0.1


class Ledger:
    """The numbers whose writes a server has acknowledged."""

    def __init__(self) -> None:
        self.acknowledged: dict[int, float] = {}
        """Each number with the monotonic time of its reply."""

    def record(self, number: int) -> None:
        self.acknowledged[number] = time.monotonic()

    def numbers(self) -> list[int]:
        """Call this before you read the stored numbers, so that a later write does not count as lost."""
        numbers = list(self.acknowledged)
        assert numbers, "no write was acknowledged"
        return numbers


def missing(numbers: Iterable[int], stored: Iterable[str | int]) -> list[int]:
    return sorted(set(numbers) - set(map(int, stored)))


class Writer(Ledger):
    """Within a `with` block, a thread writes ten numbers a second."""

    def __init__(self, write: Callable[[int], object]) -> None:
        """`write` stores a number, as with SADD. Without an acknowledgement, it returns None or raises an error.

        Like a real client, it should keep its server until a write fails. Otherwise it misses an old primary's writes.
        """
        super().__init__()
        self._write = write
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Writer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()

    def _run(self) -> None:
        for number in itertools.count():
            with suppress(OSError, ServerError):
                if self._write(number) is not None:
                    self.record(number)

            if self._stopping.wait(PAUSE_SECONDS):
                return

    def goes_on(self, seconds: float = 120) -> None:
        """Waits for a further acknowledged write."""
        before = len(self.acknowledged)
        until(lambda: len(self.acknowledged) > before, "the other application writes", seconds, PAUSE_SECONDS)

    def lost(self, read: Callable[[], Iterable[str | int]]) -> list[int]:
        """The acknowledged numbers that `read` does not find, as with SMEMBERS on the primary."""
        numbers = self.numbers()
        return missing(numbers, read())
