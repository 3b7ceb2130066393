"""What the tests of tests/dist and tests/containers share."""

import contextlib
import subprocess
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from kit.paths import ROOT, TARGET, VERSIONS, server_program
from kit.server import Server
from kit.waiting import until

DIST = TARGET / "dist"
NATIVE_SERVER = server_program(VERSIONS[0])

# In seconds. An emulated server at the lowest priority on a busy machine is slow.
PATIENCE = 600
# In milliseconds: a lease that no test outlasts.
LONG = 3_600_000


def output(*command: str | Path, **options: Any) -> str:
    """Runs a command that must succeed, and returns what it printed."""
    result = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, **options)
    return str(result.stdout).strip()


VERSION = output(ROOT / "scripts/version.py")


def wait_until(what: str, condition: Callable[[], object]) -> None:
    """Waits for a condition. While a server starts, the condition may fail to reach it."""

    def holds() -> object:
        with contextlib.suppress(redis.ConnectionError, redis.TimeoutError):
            return condition()
        return False

    until(holds, what, PATIENCE, pause=0.1)


@dataclass(frozen=True)
class Address:
    """Where a server listens. Each call has a connection of its own, so it also reaches a server that has restarted."""

    host: str
    port: int
    password: str | None = None

    def connect(self) -> redis.Redis:
        return redis.Redis(
            self.host,
            self.port,
            password=self.password,
            protocol=2,
            decode_responses=True,
            socket_timeout=PATIENCE,
            retry=Retry(NoBackoff(), 0),
        )

    def call(self, *command: object) -> Any:
        with self.connect() as client:
            return client.execute_command(*command)

    def info(self, field: str) -> Any:
        return self.call("INFO", "everything").get(field)


@contextlib.contextmanager
def serve(
    program: Path, folder: Path, arguments: Sequence[object], environment: dict[str, str] | None = None
) -> Iterator[Address]:
    """Runs a server with its data in this folder, and kills it at the end."""
    folder.mkdir(exist_ok=True)
    wrapper = ["env", *(f"{name}={value}" for name, value in (environment or {}).items())]

    with Server(program, *arguments, "--dir", folder, module=None, wrapper=wrapper) as server:
        yield Address(server.host, server.port)
