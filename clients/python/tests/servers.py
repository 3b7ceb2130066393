"""Real servers with the module, on loopback."""

import os
import re
import subprocess
import tempfile
import time
from itertools import cycle
from pathlib import Path

import redis

ROOT = Path(__file__).resolve().parents[3]
MODULE = Path(os.environ.get("REDISLOCK_MODULE", ROOT / "target/release/libredislock.so")).resolve()
SERVERS = Path(os.environ.get("REDISLOCK_SERVERS_DIR", ROOT / "target/servers")).resolve()
VERSIONS = os.environ.get("REDISLOCK_SERVERS", "default").split(",")
# Each suite has its own ports, and so has each worker: clients still call a server that a test has killed.
FIRST_PORT = 10_000 + int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:]) % 4 * 100
PORTS = cycle(range(FIRST_PORT, FIRST_PORT + 100))


class Server:
    """A server in a folder of its own, ended with the `with` block."""

    def __init__(
        self, version: str, *options: str, sentinel: str = "", module: bool = True, settings: tuple[str, ...] = ()
    ):
        self.version = version
        self._options = (*options, "--loadmodule", MODULE, *settings) if module and not sentinel else options
        self._sentinel = sentinel

    def __enter__(self) -> "Server":
        self._folder = tempfile.TemporaryDirectory(prefix="redislock-")
        log = Path(self._folder.name, "log")
        while not self._launch(log):
            assert "Address already in use" in log.read_text(), f"{self.version} does not start:\n{log.read_text()}"
        self.url = f"redis://127.0.0.1:{self.port}"
        # For looking and setting up, beside the clients under test.
        self.admin = redis.Redis(port=self.port, decode_responses=True, retry=None)
        return self

    def _launch(self, log: Path) -> bool:
        """False if the server has ended. Only its log can tell: another server may answer on the port."""
        self.port = next(PORTS)
        config = Path(self._folder.name, "server.conf")
        config.write_text(f"port {self.port}\nbind 127.0.0.1\ndir {self._folder.name}\n{self._sentinel}")
        command = [SERVERS / self.version / "redis-server", config, *self._options]
        command += ["--sentinel"] if self._sentinel else ["--save", ""]
        with log.open("w") as output:
            self.process = subprocess.Popen([str(word) for word in command], stdout=output)
        try:
            until(lambda: self.process.poll() is not None or re.search(r"Ready to accept|\+monitor", log.read_text()))
        except BaseException:
            self.process.kill()
            raise
        return self.process.poll() is None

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

    def calls(self, command: str) -> int:
        """How often the server has run a command."""
        counts = {name.lower(): count for name, count in self.admin.info("commandstats").items()}
        return counts.get(f"cmdstat_{command}", {}).get("calls", 0)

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
