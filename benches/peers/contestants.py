"""Each contestant is a program with the arguments WHAT NAME URLS NUMBER. It answers each line with a line of JSON:

- `alone NAME URLS 1`: takes and releases a free lock again and again. Answers how long each time took.
- `many NAME URLS WORKERS`: so many workers of one client do that, each with a key of its own. In a batch, each takes
  `LOCKS_PER_WORKER` locks. Answers the time of each batch, divided by its number of locks.
- `line NAME URLS WAITERS`: one holds the lock, and so many wait for it. Answers how long each hand-off took, and which
  part of the queue was passed over.
- `hot NAME URLS WORKERS`: so many share one client, hold the lock for a millisecond, and ask again at once. Answers how
  long each one waited for each grant. The last wait of each worker counts only until the load ends.
- `turns NAME URLS WORKERS`: the same, but each holds the lock for a second. Only Rust needs it.
- `hold NAME URLS LOCKS`: takes so many locks before its first answer, and keeps renewing them. Answers how many of
  them it still holds. It spreads the acquisitions over the variable `TAKING_SECONDS`, if that is set. Only Go and Java
  need it.
- `take NAME URLS LEASE`: takes the lock, and keeps it. Only Python needs it.

Java, Go, PHP and asyncio lack `line`. The workers of PHP are processes, so it lacks `many`, too: each process has a key
of its own in `alone`.

The first answer says that it is ready. The lines that it reads say how many measurements are wanted, and after how
many seconds it is enough. Times are microseconds, leases milliseconds.
"""

import json
import os
import select
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple, Self

from cores import CLIENT_CORES, TWO_CORES, on
from effort import SMOKE
from servers import NODE, PACKAGES, Server, StartServer

HERE = Path(__file__).resolve().parent
# Each program has the same number.
LOCKS_PER_WORKER = 20
LARAVEL_CASES = {"long": "a lock of 60 s", "request": "a request's first lock", "job": "a unique job"}
JAVA_KINDS = {"semaphore": "a semaphore", "read": "a read lock", "multi": "a lock on three keys"}
# Locks that were taken one by one are not due for their renewal together.
GRADUALLY = f"TAKING_SECONDS={1 if SMOKE else 10}"
PROGRAMS: dict[str, list[str | Path]] = {
    "rust": [PACKAGES / "peers"],
    "rust-threads": ["env", "WORKER_THREADS=2", PACKAGES / "peers"],
    "python": [sys.executable, HERE / "locks.py"],
    "python-url": ["env", "FROM_URL=1", sys.executable, HERE / "locks.py"],
    "python-asyncio": [sys.executable, HERE / "locks_asyncio.py"],
    "node": ["env", "--chdir", NODE, "node", "--input-type=module", "--eval", (HERE / "locks.mjs").read_text()],
    "go": [PACKAGES / "go/locks"],
    "go-gradual": ["env", GRADUALLY, PACKAGES / "go/locks"],
    "java": [PACKAGES / "java/locks"],
    "java-gradual": ["env", GRADUALLY, PACKAGES / "java/locks"],
    **{f"java-{kind}": ["env", f"KIND={kind}", PACKAGES / "java/locks"] for kind in JAVA_KINDS},
    "php": ["php", HERE / "php/locks.php"],
    **{f"php-{case}": ["env", f"APPLICATION={case}", "php", HERE / "php/locks.php"] for case in LARAVEL_CASES},
}


class Contestant(NamedTuple):
    language: str
    name: str
    # What starts each of its servers.
    starts: tuple[StartServer, ...]

    @contextmanager
    def new_servers(self) -> Iterator[list[Server]]:
        """A program is killed after its measurement, and what it leaves in a server would disturb the next one."""
        with ExitStack() as stack:
            yield [stack.enter_context(start()) for start in self.starts]


class Program:
    """A contestant that runs."""

    def __init__(self, contestant: Contestant, servers: Sequence[Server], what: str, number: int = 0) -> None:
        self.name = contestant.name
        urls = ",".join(server.url for server in servers)
        cores = TWO_CORES if contestant.language == "rust-threads" else CLIENT_CORES
        command = [*on(cores), *PROGRAMS[contestant.language], what, self.name, urls, str(number)]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def __enter__(self) -> Self:
        try:
            self.wait_until_ready()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.communicate()

    def wait_until_ready(self) -> None:
        if self.answer(300) is None:
            raise TimeoutError(f"{self.name} does not start")

    def processor_time(self) -> float:
        """The microseconds of all its threads since the start, in the program and in the kernel."""
        _, _, after_name = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")
        user, kernel = after_name.split()[11:13]
        return (int(user) + int(kernel)) / os.sysconf("SC_CLK_TCK") * 1e6

    def memory(self) -> int:
        """Its resident bytes."""
        _, resident_pages, *_ = Path(f"/proc/{self.process.pid}/statm").read_text().split()
        return int(resident_pages) * os.sysconf("SC_PAGE_SIZE")

    def ask(self, *order: float, limit: float = 30) -> Any:
        self.say(*order)
        return self.answer(limit)

    def say(self, *order: float) -> None:
        print(*order, file=self.process.stdin, flush=True)

    def answer(self, limit: float) -> Any:
        """None if it needs longer than so many seconds."""
        assert self.process.stdout
        if not select.select([self.process.stdout], [], [], limit)[0]:
            return None
        if line := self.process.stdout.readline():
            return json.loads(line)
        raise RuntimeError(f"{self.name} has ended")
