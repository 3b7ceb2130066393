"""Log lines and metrics. Threads of their own deliver them, so a handler that blocks delays no renewal."""

import atexit
import logging
import os
import queue
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from ._clock import now

logger = logging.getLogger("redislock")

# So many calls may wait for a handler that blocks. Further ones are dropped.
BACKLOG = 10_000

Kind = Literal["granted", "refused", "lost", "released"]


@dataclass(frozen=True)
class Event:
    """What the hook of `set_metrics_hook` is told.

    >>> redislock.Event("granted", "orders:42", waited=0.25, held=0.0).kind
    'granted'
    """

    kind: Kind
    """An acquisition is `refused` or `granted`. One that was granted is later `released` or `lost`."""
    name: Any
    """The name of the lock, as the program gave it."""
    waited: float
    """Seconds from the call of `acquire` to the grant or refusal."""
    held: float
    """Seconds from the grant to the release or loss; otherwise 0."""


class _Courier:
    """Makes calls one after the other, in a thread that starts with the first call of each process."""

    def __init__(self, name: str):
        self._name = name
        self._queues: dict[int, queue.Queue[Callable[[], object]]] = {}
        atexit.register(self._flush)

    def submit(self, call: Callable[[], object]) -> None:
        calls = self._queues.get(os.getpid()) or self._start()
        with suppress(queue.Full):
            calls.put_nowait(call)

    def _start(self) -> queue.Queue[Callable[[], object]]:
        new: queue.Queue[Callable[[], object]] = queue.Queue(BACKLOG)
        calls = self._queues.setdefault(os.getpid(), new)
        if calls is new and not sys.is_finalizing():
            with suppress(RuntimeError):
                threading.Thread(target=self._deliver, args=(calls,), name=self._name, daemon=True).start()
        return calls

    def _deliver(self, calls: queue.Queue[Callable[[], object]]) -> None:
        while True:
            # A log handler that fails can't be reported anywhere.
            with suppress(Exception):
                calls.get()()
            calls.task_done()

    def _flush(self) -> None:
        """Gives the last calls a second before the process ends."""
        calls = self._queues.get(os.getpid())
        deadline = now() + 1.0
        while calls is not None and calls.unfinished_tasks and now() < deadline:
            time.sleep(0.005)


_logs = _Courier("redislock-log")
_metrics = _Courier("redislock-metrics")
_hook: Callable[[Event], object] | None = None


def set_metrics_hook(hook: Callable[[Event], object] | None) -> None:
    """Has `hook` called with an `Event` for each grant, refusal, loss and release in this process. None removes it.

    The calls come in order, in a thread of their own, also with asyncio. An exception of the hook is logged.

    >>> redislock.set_metrics_hook(print)
    >>> redislock.set_metrics_hook(None)
    """
    global _hook
    _hook = hook


def measure(kind: Kind, name: Any, waited: float, held: float = 0.0) -> None:
    """Tells the metrics hook, if there is one."""
    if _hook is not None:
        _metrics.submit(partial(_call_hook, _hook, Event(kind, name, waited, held)))


def _call_hook(hook: Callable[[Event], object], event: Event) -> None:
    try:
        hook(event)
    except Exception:
        logger.exception("The metrics hook failed")


def warn(message: str, *arguments: object) -> None:
    """Logs a warning without waiting for the handlers."""
    # The traceback of an exception would keep a dropped lock alive, and so renewed.
    texts = [f"{type(it).__name__}: {it}" if isinstance(it, BaseException) else it for it in arguments]
    _logs.submit(partial(logger.warning, message, *texts))
