"""A primary, two replicas and three Sentinels on loopback, with a network that can cut the primary off."""

import contextlib
import os
import random
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
MODULE = Path(os.environ.get("REDISLOCK_MODULE", ROOT / "target/release/libredislock.so")).resolve()
VERSION = os.environ.get("REDISLOCK_SERVERS", "default").split(",")[0]
BINARY = ROOT / "target/servers" / VERSION / "redis-server"
# What `make bench-failover` has installed.
PACKAGES = Path(os.environ.get("PACKAGES", ROOT / "target/peers"))

# Below the ports of the test suites, and below those that the system gives to outgoing connections.
PORTS = iter(random.sample(range(9_000, 9_900), 900))


class ServerError(Exception):
    """An error reply."""


class Connection:
    """A connection that speaks just enough of the protocol."""

    def __init__(self, port: int, timeout: float = 2):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def send(self, *words: object) -> None:
        encoded = [str(word).encode() for word in words]
        self.socket.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in encoded))

    def read(self) -> Any:
        line = self.replies.readline()
        kind, rest = line[:1], line[1:-2].decode()

        match kind:
            case b"+":
                return rest
            case b"-":
                raise ServerError(rest)
            case b":":
                return int(rest)
            case b"$" | b"*" if rest == "-1":
                return None
            case b"$":
                return self.replies.read(int(rest) + 2)[:-2].decode()
            case b"*":
                return [self.read() for _ in range(int(rest))]
            case _:
                raise ConnectionError("the connection has closed")

    def call(self, *words: object) -> Any:
        self.send(*words)
        return self.read()

    def close(self) -> None:
        self.replies.close()
        self.socket.close()


def ask(port: int, *words: object) -> Any:
    """The reply to one command, or None if there is none or an error."""
    with contextlib.suppress(OSError, ServerError), contextlib.closing(Connection(port)) as connection:
        return connection.call(*words)
    return None


def until(condition: Callable[[], Any], what: str, seconds: float = 60) -> Any:
    end = time.monotonic() + seconds

    while not (answer := condition()):
        if time.monotonic() > end:
            raise TimeoutError(f"{what}: not after {seconds} seconds")
        time.sleep(0.01)

    return answer


def listen() -> socket.socket:
    while True:
        with contextlib.suppress(OSError):
            return socket.create_server(("127.0.0.1", next(PORTS)))


def free_port() -> int:
    with listen() as probe:
        return probe.getsockname()[1]


class Network:
    """A port in front of a server. When it is cut, it swallows everything."""

    def __init__(self, target: int):
        self.target = target
        self.is_cut = False
        self.listener = listen()
        self.port = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near = self.listener.accept()[0]
                try:
                    far = socket.create_connection(("127.0.0.1", self.target))
                except OSError:
                    near.close()
                    continue

                for source, sink in [(near, far), (far, near)]:
                    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self.carry, args=(source, sink), daemon=True).start()

    def carry(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                if not self.is_cut:
                    sink.sendall(data)

        # Across a partition, the other side does not learn of the close either.
        if not self.is_cut:
            with contextlib.suppress(OSError):
                sink.shutdown(socket.SHUT_RDWR)
        source.close()

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()


class Server:
    """A server or a Sentinel with a folder of its own."""

    def __init__(self, folder: Path, lines: list[str], *options: str):
        self.port = free_port()
        self.folder = folder / str(self.port)
        self.folder.mkdir()
        self.options = options
        (self.folder / "server.conf").write_text("\n".join([f"port {self.port}", "bind 127.0.0.1", *lines, ""]))
        self.start()

    def start(self) -> None:
        with open(self.folder / "log", "a") as log:
            command = [BINARY, self.folder / "server.conf", *self.options]
            self.process = subprocess.Popen(command, stdout=log, stderr=log, cwd=self.folder)

        until(lambda: ask(self.port, "PING"), f"the server in {self.folder} starts")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def says(self, text: str) -> bool:
        return text in (ask(self.port, "INFO", "replication") or "")


class Deployment:
    """The replicas, the Sentinels and their clients reach the primary through `network`."""

    def __init__(self, running: contextlib.ExitStack, settings: str, has_sentinels: bool):
        folder = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="redislock-")))
        common = ['save ""', "repl-diskless-sync-delay 0", f"loadmodule {MODULE} {settings}"]

        def start(lines: list[str], *options: str) -> Server:
            server = Server(folder, lines, *options)
            running.callback(server.kill)
            return server

        self.primary = start(common)
        self.network = Network(self.primary.port)
        running.callback(self.network.close)

        address = f"127.0.0.1 {self.network.port if has_sentinels else self.primary.port}"
        self.replicas = [start([*common, f"replicaof {address}"]) for _ in range(2)]
        until(lambda: all(replica.says("master_link_status:up") for replica in self.replicas), "the replicas sync")

        watch = [f"sentinel monitor locks {address} 2", "sentinel down-after-milliseconds locks 1000"]
        watch.append("sentinel failover-timeout locks 5000")
        self.sentinels = [start(watch, "--sentinel") for _ in range(3 if has_sentinels else 0)]
        until(lambda: all(self.knows_all(sentinel) for sentinel in self.sentinels), "the Sentinels meet")

        until(self.grants, "the primary grants")

    def knows_all(self, sentinel: Server) -> bool:
        return "slaves=2,sentinels=3" in (ask(sentinel.port, "INFO", "sentinel") or "")

    def grants(self) -> bool:
        """A new installation has lost nothing, so its first quarantine is ended."""
        ask(self.primary.port, "LOCK.QUARANTINE", "END")
        return ask(self.primary.port, "LOCK.ACQUIRE", "ready", "tester", 1) is not None

    def primary_port(self) -> int:
        """Where the first Sentinel sends clients."""
        address = ask(self.sentinels[0].port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "locks")
        return int(address[1]) if address else self.network.port


@contextlib.contextmanager
def deployment(settings: str, has_sentinels: bool = True) -> Iterator[Deployment]:
    """Starts all servers, with these arguments for the module, and ends them afterwards."""
    with contextlib.ExitStack() as running:
        yield Deployment(running, settings, has_sentinels)
