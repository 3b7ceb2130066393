"""Three members of etcd, as a contestant of price.py."""

import base64
import contextlib
import json
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from http.client import HTTPConnection
from typing import Any

from deployment import PACKAGES

from kit.ports import free_port
from kit.waiting import until

BINARY = PACKAGES / "debian/usr/bin/etcd"


class EtcdConnection:
    """A connection to the JSON interface of a member."""

    def __init__(self, port: int):
        self.http = HTTPConnection("127.0.0.1", port, timeout=30)

    def send(self, path: str, **body: object) -> None:
        self.http.request("POST", f"/v3/{path}", json.dumps(body).encode())

    def read(self) -> Any:
        return json.load(self.http.getresponse())

    def call(self, path: str, **body: object) -> Any:
        self.send(path, **body)
        return self.read()

    def request_lock(self, name: object, lease: str) -> None:
        """Creates a key if it is new, as etcd's own mutex does."""
        key = base64.b64encode(str(name).encode()).decode()
        is_new = {"key": key, "target": "CREATE", "create_revision": 0}
        self.send("kv/txn", compare=[is_new], success=[{"request_put": {"key": key, "lease": lease}}])

    def close(self) -> None:
        self.http.close()


@dataclass
class Member:
    port: int
    process: subprocess.Popen

    def is_leader(self) -> bool:
        with contextlib.suppress(OSError, KeyError), contextlib.closing(EtcdConnection(self.port)) as connection:
            status = connection.call("maintenance/status")
            return status["leader"] == status["header"]["member_id"]
        return False


@contextlib.contextmanager
def etcd_leader() -> Iterator[Member]:
    """Starts three members with their default settings, gives the leader, and ends them afterwards."""
    peers = {name: f"http://127.0.0.1:{free_port()}" for name in "abc"}
    cluster = ",".join(f"{name}={url}" for name, url in peers.items())
    members = []

    with contextlib.ExitStack() as running:
        folder = running.enter_context(tempfile.TemporaryDirectory(prefix="redislock-"))

        for name, peer in peers.items():
            port = free_port()
            url = f"http://127.0.0.1:{port}"
            command = [BINARY, "--name", name, "--initial-cluster", cluster]
            command += ["--listen-client-urls", url, "--advertise-client-urls", url]
            command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]

            process = running.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL, cwd=folder))
            running.callback(process.kill)
            members.append(Member(port, process))

        yield until(lambda: next((member for member in members if member.is_leader()), None), "etcd has a leader")
