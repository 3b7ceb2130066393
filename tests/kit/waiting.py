"""Waiting for a condition, with a generous limit."""

import time
from collections.abc import Callable


def until[Answer](
    condition: Callable[[], Answer | None], what: str = "the condition holds", seconds: float = 60, pause: float = 0.01
) -> Answer:
    """Returns the first answer of the condition that counts as true."""
    deadline = time.monotonic() + seconds

    while not (answer := condition()):
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(pause)

    return answer
