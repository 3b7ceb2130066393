"""Which program runs on which core."""

import os
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

from effort import SMOKE

# The server has a core for itself, so that the scheduler does not decide who is fast.
CORES = sorted(os.sched_getaffinity(0))
SERVER_CORES = CORES[:1]
CLIENT_CORES = CORES[1:] or CORES
# For a client with two worker threads. On a machine with only two cores, it shares one of them with the server.
TWO_CORES = CORES[-2:]


def on(cores: Sequence[int]) -> list[str]:
    """What to write before a command that is to run on these cores."""
    return ["taskset", "--cpu-list", ",".join(map(str, cores))]


@contextmanager
def cores_kept_awake() -> Iterator[None]:
    """Gives each core a loop that yields to every other program.

    Waking an idle core takes longer than a lock does, and in a virtual machine that time depends on the host's load.
    The loops yield only to programs of this session, so on a busy machine they do more harm than good.
    """
    # The loop also ends if this process is killed.
    loop = ["chrt", "--idle", "0", "sh", "-c", f"while kill -0 {os.getpid()}; do :; done"]

    with ExitStack() as stack:
        for core in [] if SMOKE else CORES:
            program = stack.enter_context(subprocess.Popen([*on([core]), *loop]))
            stack.callback(program.kill)
        yield
