"""Real servers with the module, on loopback."""

import os
import random
import socket
import subprocess
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import redis

ROOT = Path(__file__).resolve().parents[3]
MODULE = Path(os.environ.get("REDISLOCK_MODULE", ROOT / "target/release/libredislock.so")).resolve()
SERVERS = Path(os.environ.get("REDISLOCK_SERVERS_DIR", ROOT / "target/servers")).resolve()
VERSIONS = os.environ.get("REDISLOCK_SERVERS", "default").split(",")


def free_port() -> int:
    """Below the ports of outgoing connections. The bus of a cluster takes the port that is 10,000 higher."""
    while True:
        port = random.randrange(11000, 21000)
        with suppress(OSError), socket.socket() as probe, socket.socket() as bus:
            probe.bind(("127.0.0.1", port))
            bus.bind(("127.0.0.1", port + 10000))
            return port


class Server:
    """A server in a folder of its own, ended with the `with` block."""

    def __init__(self, version: str, *options: str, sentinel: str = "", module: bool = True):
        self.version = version
        self.port = free_port()
        self.url = f"redis://127.0.0.1:{self.port}"
        self._options = (*options, "--loadmodule", MODULE) if module and not sentinel else options
        self._sentinel = sentinel

    def __enter__(self) -> "Server":
        self._folder = tempfile.TemporaryDirectory(prefix="redislock-")
        config = Path(self._folder.name, "server.conf")
        config.write_text(f"port {self.port}\nbind 127.0.0.1\ndir {self._folder.name}\n{self._sentinel}")
        command = [SERVERS / self.version / "redis-server", config, *self._options]
        command += ["--sentinel"] if self._sentinel else ["--save", ""]
        self.process = subprocess.Popen([str(word) for word in command], stdout=subprocess.DEVNULL)
        # For looking and setting up, beside the clients under test.
        self.admin = redis.Redis(port=self.port, decode_responses=True, retry=None)
        end = time.monotonic() + 30
        while time.monotonic() < end and self.process.poll() is None:
            try:
                self.admin.ping()
                return self
            except redis.ConnectionError:
                time.sleep(0.01)
        self.__exit__()
        raise RuntimeError(f"{self.version} does not start")

    def __exit__(self, *_: object) -> None:
        self.admin.close()
        self.process.kill()
        self.process.wait()
        self._folder.cleanup()

    @property
    def guards(self) -> bool:
        """Whether LOCK.GUARD works here."""
        return not self.admin.info("server")["redis_version"].startswith("6.")

    def holders(self, key: str) -> list[dict[str, object]]:
        """Who holds a lock, as LOCK.INFO tells."""
        info = as_map(self.admin.execute_command("LOCK.INFO", key))
        return [as_map(holder) for holder in info.get("holders", [])]

    def waiters(self, key: str) -> int:
        return len(self.admin.execute_command("LOCK.WAITERS", key))


def as_map(reply: object) -> dict[str, object]:
    """A map of RESP3, or the flat array that stands for it in RESP2."""
    if isinstance(reply, list):
        return dict(zip(reply[::2], reply[1::2], strict=True))
    return reply or {}


def until(condition, seconds: float = 60) -> None:
    """Waits for something that must come true soon."""
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, "it did not come true"
        time.sleep(0.005)
