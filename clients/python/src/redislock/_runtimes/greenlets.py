"""What the package knows about gevent and eventlet, whose monkey patches come in two forms.

- After a full patch, threads are greenlets. One that blocks stops all others, so the scheduler needs a stand-in.
- After gevent's `patch_all(thread=False)`, which `import grequests` calls, threads are native. But a socket works only
  in the thread that opened it, and a thread that blocks stops all its greenlets.
"""

import _thread
import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any

from .._connecting.runtime_interface import BlockingSignal


def _has_gevent_patched(module: str) -> bool:
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    return is_patched is not None and is_patched(module)


def _has_eventlet_patched(module: str) -> bool:
    is_patched = getattr(sys.modules.get("eventlet.patcher"), "is_monkey_patched", None)
    return is_patched is not None and is_patched(module)


def are_threads_greenlets() -> bool:
    """Whether gevent or eventlet has patched threads."""
    return _has_gevent_patched("threading") or _has_eventlet_patched("thread")


def binds_sockets_to_threads() -> bool:
    """Whether gevent has patched sockets, but not threads."""
    return "gevent.monkey" in sys.modules and not _has_gevent_patched("threading") and _has_gevent_patched("socket")


def original(name: str) -> Any:
    """A function of `_thread`, as it was before the patch."""
    if _has_gevent_patched("threading"):
        return sys.modules["gevent.monkey"].get_original("_thread", name)
    if _has_eventlet_patched("thread"):
        return getattr(sys.modules["eventlet.patcher"].original("_thread"), name)
    return getattr(_thread, name)


def _library() -> Any:
    """The one that has patched threads. Both have the same `spawn` and `sleep`."""
    return sys.modules["gevent" if _has_gevent_patched("threading") else "eventlet"]


def spawn_greenlet(work: Callable[[], object]) -> Any:
    """Starts a greenlet in the caller's thread, and returns it."""
    return _library().spawn(work)


def yield_for(seconds: float) -> None:
    """Lets the thread's other greenlets run, even if `time` is not patched."""
    _library().sleep(seconds)


def current_greenlet() -> int:
    """The counterpart of `threading.get_ident`."""
    return id(import_module("gevent").getcurrent())


def close_event_loop() -> None:
    """Both libraries give a thread an event loop as soon as it waits. The files of that loop outlive the thread."""
    if _has_gevent_patched("socket") or _has_gevent_patched("threading"):
        import_module("gevent").get_hub().destroy(destroy_loop=True)
    elif _has_eventlet_patched("socket") or _has_eventlet_patched("thread"):
        hub = import_module("eventlet.hubs").get_hub()
        # This would start a hub that has never run, and wait for ever.
        if hub.running:
            hub.abort(wait=True)

        # By default its file is an epoll object, and with EVENTLET_HUB=asyncio it has a loop.
        for name in ("poll", "loop"):
            with suppress(AttributeError):
                getattr(hub, name).close()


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
