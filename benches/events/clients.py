"""The clients that show what an event costs: one that keeps asking for new locks, and some that hold one."""

import itertools
import subprocess
import sys
import threading
import time
from contextlib import closing

from setups import TAG, Setup

from kit.paths import TOOL
from kit.resp import Connection, ServerError

INTERVAL = 0.1
"""The seconds between two requests of the probe."""
SHORTEST_PAUSE = 1
"""A shorter time between two grants is no pause. A busy machine causes such gaps by itself."""


class Probe(threading.Thread):
    """Asks for a new lock ten times a second. After any failure, it looks for the primary again.

    Attributes:
        has_met_quarantine: Whether a request has got QUARANTINE.
        worst_delay: By how many seconds it has woken up too late, which shows an overloaded machine.
    """

    def __init__(self, setup: Setup) -> None:
        super().__init__(daemon=True)
        self.has_met_quarantine = False
        self.worst_delay = 0.0
        self._setup = setup
        self._keys = (f"{TAG}probe{number}" for number in itertools.count())
        self._grants = [time.monotonic()]
        self._is_done = threading.Event()

    def run(self) -> None:
        while self._sleep():
            port = self._setup.primary_port()
            if port is None:
                continue

            try:
                self._acquire_until_failure(port)
            except ServerError as error:
                self.has_met_quarantine |= str(error).startswith("QUARANTINE")
            except OSError:
                pass

    def _acquire_until_failure(self, port: int) -> None:
        with closing(Connection(port, timeout=1)) as connection:
            while True:
                connection.call("LOCK.ACQUIRE", next(self._keys), "probe", 1000)
                self._grants.append(time.monotonic())

                if not self._sleep():
                    return

    def _sleep(self) -> bool:
        """Waits for the next request, and returns whether there is one."""
        due = time.monotonic() + INTERVAL
        is_done = self._is_done.wait(INTERVAL)

        self.worst_delay = max(self.worst_delay, time.monotonic() - due)
        return not is_done

    def close(self) -> None:
        self._is_done.set()
        self.join()

    def pauses(self, since: float) -> list[float]:
        """The length of each pause that has ended or is running after this time, in seconds."""
        times = [*self._grants, time.monotonic()]
        gaps = [later - earlier for earlier, later in itertools.pairwise(times) if later > since]

        return [gap for gap in gaps if gap >= SHORTEST_PAUSE]


class Holder:
    """`redislock exec`, which renews a default lease of 30 seconds until its input ends."""

    def __init__(self, setup: Setup, name: str) -> None:
        command = [str(TOOL), "--node", setup.url(), "exec", "--key", f"{TAG}{name}", "--wait", "30s"]
        command += ["sh", "-c", "echo held; exec cat"]
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe)

        assert self._process.stdout
        assert self._process.stdout.readline() == b"held\n", self._process.communicate()

    def release(self) -> bool:
        """Returns whether it has held its lock all the time. If not, it prints why."""
        _, errors = self._process.communicate()
        sys.stderr.write(errors.decode())

        return self._process.returncode == 0

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
