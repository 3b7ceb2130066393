"""What the tests of tests/dist and tests/containers share."""

import contextlib
import os
import random
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
DIST = TARGET / "dist"
SERVERS = Path(os.environ.get("REDISLOCK_SERVERS_DIR", ROOT / "target/servers")).resolve()
SERVER_NAMES = os.environ.get("REDISLOCK_SERVERS", "default").split(",")
NATIVE_SERVER = SERVERS / SERVER_NAMES[0] / "redis-server"
NATIVE_MODULE = Path(os.environ.get("REDISLOCK_MODULE", TARGET / "release/libredislock.so")).resolve()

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
    deadline = time.monotonic() + PATIENCE

    while True:
        with contextlib.suppress(redis.ConnectionError, redis.TimeoutError):
            if condition():
                return

        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.1)


def private_address() -> str:
    """A loopback address that no other test uses, so that none can take its ports."""
    return "127." + ".".join(str(random.randrange(1, 255)) for _ in range(3))


def free_port() -> int:
    with socket.create_server((private_address(), 0)) as listener:
        return int(listener.getsockname()[1])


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
    address = Address(private_address(), free_port())
    folder.mkdir(exist_ok=True)
    command = [program, *arguments, "--bind", address.host, "--port", address.port, "--dir", folder]
    process = subprocess.Popen(list(map(str, command)), env=os.environ | (environment or {}))

    def answers() -> Any:
        assert process.poll() is None, f"{program} has ended"
        return address.call("PING")

    try:
        wait_until("the server answers", answers)
        yield address
    finally:
        process.kill()
        process.wait()
