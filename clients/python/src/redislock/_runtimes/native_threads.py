"""Starts threads, also where gevent or eventlet has patched `threading`, so that its threads are greenlets.

A native thread is one of the operating system, and runs while a greenlet blocks. It must share no patched lock with the
program's greenlets: such a lock wakes a waiter through their event loop, and its holder may be stuck behind the block.
"""

import _thread
import atexit
import os
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from .._clock import STALL, now
from .._report import silent_threads
from .greenlets import are_threads_greenlets, close_event_loop, original, spawn_greenlet

Job = Callable[[], object]

# How often Python's exit, and a thread for which it waits, look at each other, in seconds.
EXIT_POLL = 0.05

# The process id of each thread for which Python's exit waits.
_awaited: dict[object, int] = {}
_is_exiting = False


def native_lock() -> Any:
    """A `threading.Lock` that blocks its whole thread."""
    return original("allocate_lock")()


def native_sleep(seconds: float) -> None:
    """A `time.sleep` that needs no event loop."""
    never = native_lock()
    never.acquire()
    never.acquire(timeout=seconds)


def _check_not_finalizing() -> None:
    # Python refuses a native thread by itself, but a greenlet would be accepted and never run.
    if sys.is_finalizing():
        raise RuntimeError("can't start a thread while Python shuts down")


def spawn(name: str, work: Job) -> threading.Thread:
    """Starts a thread, as the program would. It doesn't keep the process alive."""
    _check_not_finalizing()
    thread = threading.Thread(target=work, name=f"redislock-{name}", daemon=True)
    thread.start()
    return thread


def spawn_background(name: str, work: Job) -> None:
    """As `spawn`, but `threading` does not know the greenlet.

    Greenlets live on in a forked child, but `threading` forgets them there, and prints a KeyError when one ends.
    """
    if not are_threads_greenlets():
        spawn(name, closing_event_loop()(work))
        return

    _check_not_finalizing()
    spawn_greenlet(work)


def spawn_native(name: str, work: Job) -> None:
    """As `spawn`, but the work also runs while a greenlet blocks. If it uses sockets, it needs `closing_event_loop`."""
    if not are_threads_greenlets():
        spawn(name, work)
        return

    def run_silently() -> None:
        silent_threads.add(_thread.get_native_id())
        try:
            work()
        finally:
            silent_threads.discard(_thread.get_native_id())

    original("start_new_thread")(run_silently, ())


@contextmanager
def closing_event_loop() -> Iterator[None]:
    """Surrounds the work of a native thread, and then closes the event loop that gevent or eventlet has given it."""
    try:
        yield
    finally:
        with delay_exit():
            if not is_exiting():
                close_event_loop()


@contextmanager
def delay_exit() -> Iterator[None]:
    """Has Python's exit wait for the block, which must look at `is_exiting` first, and then every `EXIT_POLL` seconds.

    The exit unloads OpenSSL and gevent. A thread that is inside one of them, as in a TLS handshake, crashes Python.
    """
    block = object()
    _awaited[block] = os.getpid()
    try:
        yield
    finally:
        del _awaited[block]


def is_exiting() -> bool:
    """Whether Python's exit has begun to wait for `delay_exit`."""
    return _is_exiting


@atexit.register
def _wait_for_threads() -> None:
    """It is registered at the import, so the program's later exit handlers run first, and their locks are renewed."""
    global _is_exiting
    _is_exiting = True
    deadline = now() + STALL

    with suppress(KeyboardInterrupt):
        while os.getpid() in _awaited.copy().values() and now() < deadline:
            native_sleep(EXIT_POLL / 10)
