"""Programs that need a process of their own, since they apply monkey patches, fork, or exit."""

import os
import signal
import subprocess
import sys
import textwrap
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

# After so many seconds, a program that hangs is killed, which fails its test.
LONGEST_RUN = 120

PATCHES = {
    "none": "",
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "gevent-sockets": "from gevent import monkey; monkey.patch_all(thread=False, queue=False)",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}

# Each program gets these names. No library patches `sys.stdin`, so `block` stops all greenlets and tasks.
_PRELUDE = """
import asyncio, gc, logging, os, sys, threading, time, weakref
from _thread import get_native_id

import redis.asyncio, redislock, valkey.asyncio

def block():
    print("blocked", flush=True)
    sys.stdin.readline()

def new_loop():
    # Under gevent, the end of a name lookup does not wake a loop of asyncio, so a timer has to.
    def tick():
        loop.call_later(0.05, tick)

    loop = asyncio.new_event_loop()
    tick()
    return loop
"""


class Program:
    """A running program."""

    def __init__(self, process: subprocess.Popen[str]):
        self.process = process

    def expect(self, line: str) -> None:
        """Waits until the program prints this line."""
        printed = self.process.stdout.readline()
        assert printed.strip() == line, printed or self.process.stderr.read()

    @contextmanager
    def blocked(self) -> Iterator[None]:
        """Runs while the program is inside `block`."""
        self.expect("blocked")
        yield
        print(file=self.process.stdin, flush=True)

    def finish(self) -> str:
        """Waits until the program has succeeded, and returns what it has logged."""
        _, logged = self.process.communicate()
        assert self.process.returncode == 0, logged
        return logged


@contextmanager
def running(patch: str, body: str, **variables: Any) -> Iterator[Program]:
    """Runs a program with one of the `PATCHES`, and with these global variables."""
    assignments = [f"{name} = {value!r}" for name, value in variables.items()]
    text = "\n".join([PATCHES[patch], _PRELUDE, *assignments, textwrap.dedent(body)])
    pipes: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)

    with subprocess.Popen([sys.executable, "-W", "ignore", "-c", text], text=True, process_group=0, **pipes) as process:

        def kill() -> None:
            # The group includes a forked child.
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

        watchdog = threading.Timer(LONGEST_RUN, kill)
        watchdog.start()

        try:
            yield Program(process)
        finally:
            watchdog.cancel()
            kill()
