"""Support for gevent's `patch_all(thread=False)`, which `import grequests` calls.

Threads are real then, but a socket works only in the thread that opened it, and a thread that blocks stops all its
greenlets. With threads patched as well, the package needs none of this.
"""

import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any

from .._connecting.runtime_interface import BlockingSignal


def binds_sockets_to_threads() -> bool:
    """Whether gevent has patched sockets, but not threads."""
    if "gevent.monkey" not in sys.modules:
        return False

    is_patched = getattr(sys.modules["gevent.monkey"], "is_module_patched", None)
    return is_patched is not None and is_patched("socket") and not is_patched("threading")


def current_greenlet() -> int:
    """The counterpart of `threading.get_ident`."""
    return id(import_module("gevent").getcurrent())


def close_event_loop() -> None:
    """gevent gives each thread an event loop, whose files outlive the thread."""
    import_module("gevent").get_hub().destroy(destroy_loop=True)


async def interrupt_after[T](seconds: float, work: Coroutine[Any, Any, T], error: Exception) -> T:
    """Runs `work` in the caller's greenlet, and raises the error after `seconds`."""
    with import_module("gevent").Timeout(seconds, False):
        return await work
    raise error


class GreenletSignal(BlockingSignal):
    """Lets the thread's other greenlets run during the wait. Any thread can set it."""

    def __init__(self) -> None:
        self._is_set = False
        self._wake: Callable[[], object] | None = None

    def set(self) -> None:
        self._is_set = True

        if (wake := self._wake) is not None:
            # The waiter's thread may have ended just now, and its event loop with it.
            with suppress(ValueError, AttributeError):
                wake()

    def _block(self, seconds: float) -> bool:
        event = import_module("gevent.event").Event()
        self._wake = partial(import_module("gevent").get_hub().loop.run_callback_threadsafe, event.set)

        try:
            if not self._is_set:
                event.wait(seconds)
        finally:
            self._wake = None

        if not self._is_set:
            return False

        self._is_set = False
        return True
