"""The Sentinel group and the cluster of the manual, on loopback and without passwords."""

import os
import re
import subprocess
from abc import ABC, abstractmethod
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

from kit.paths import MODULE, ROOT, server_program
from kit.resp import Connection, ServerError
from kit.server import Server
from kit.waiting import until

MANUAL = (ROOT / "docs/setups.md").read_text() + (ROOT / "docs/cluster.md").read_text()
# Several runs share a machine. In memory, their syncs to the disk don't stall each other.
MEMORY = Path("/dev/shm") if os.access("/dev/shm", os.W_OK) else None
SLOTS = 16_384
TAG = "{b}"
"""All keys have this hash tag. Its slot, 3300, belongs to the first shard."""


def configuration(title: str) -> str:
    """The block of the manual that begins with this comment, without its addresses and passwords."""
    [block] = re.findall(f"```text\n# {title}\n(.*?)```", MANUAL, re.DOTALL)
    block = block.replace("/usr/lib/redis/modules/libredislock.so", str(MODULE))

    return re.sub(r"(?m)^(bind .*|.*password)\n", "", block)


def ask(port: int, *words: object) -> Any:
    """The reply to one command. None stands for an error, or for no reply within a second."""
    with suppress(OSError, ServerError), closing(Connection(port, timeout=1)) as connection:
        return connection.call(*words)

    return None


def shows(server: Server, line: str) -> bool:
    """Whether INFO has this text in its sections on replication, locks or Sentinel."""
    return any(line in (ask(server.port, "INFO", section) or "") for section in ("replication", "lock", "sentinel"))


class Setup(ABC):
    """Servers that run until `running` closes.

    Attributes:
        primary: The first primary of the keys with `TAG`.
        replicas: Its replicas.
        sentinels: The Sentinels, of which a cluster has none.
    """

    primary: Server
    replicas: list[Server]
    replica_count = 2

    def __init__(self, running: ExitStack, version: str) -> None:
        self.version = version
        self.sentinels: list[Server] = []
        self._running = running
        self._nodes: list[Server] = []

    @abstractmethod
    def primary_port(self) -> int | None:
        """Asks where the keys with `TAG` are now, as a client does."""

    @abstractmethod
    def url(self) -> str:
        """The address for the CLI."""

    def has_logged(self, text: str) -> bool:
        """Whether the log of any server or Sentinel has this text."""
        return any(text in node.log() for node in self._nodes)

    def script_environment(self, server: Server) -> dict[str, str]:
        """The variables with which the scripts of `packaging` act on this server."""
        environment = os.environ | {
            "REDISLOCK_PORT": str(server.port),
            "REDISLOCK_SENTINELS": " ".join(sentinel.address for sentinel in self.sentinels),
            "REDISLOCK_MEMBERS": " ".join(member.address for member in [self.primary, *self.replicas]),
            "REDISLOCK_ADDRESS": server.address,
            "REDISLOCK_DATA": str(server.folder / "appendonlydir"),
        }

        program = server_program(self.version).resolve()
        own_cli = program.with_name(program.name.replace("-server", "-cli"))
        return environment | {"REDISLOCK_CLI": str(own_cli)}

    def run_script(self, name: str, server: Server) -> subprocess.CompletedProcess[str]:
        """Runs a script of `packaging` for this server."""
        script = ROOT / "packaging" / name
        return subprocess.run(script, env=self.script_environment(server), capture_output=True, text=True, check=False)

    def wait_until_ready(self, server: Server) -> None:
        until(lambda: self.run_script("ready-probe.sh", server).returncode == 0, "the server is ready", 120, pause=1)

    def _start(self, config: str, *, is_sentinel: bool = False) -> Server:
        node = Server(self.version, config=config, module=None, is_sentinel=is_sentinel, parent=MEMORY)
        self._nodes.append(self._running.enter_context(node))
        return node

    def _end_first_quarantine(self) -> None:
        for server in [*self.replicas, self.primary]:
            self.wait_until_ready(server)

        self.primary.call("LOCK.QUARANTINE", "END")


class SentinelGroup(Setup):
    """A primary, two replicas and three Sentinels."""

    def __init__(self, running: ExitStack, version: str) -> None:
        super().__init__(running, version)

        common = configuration("redis.conf of every server").replace("replicas 2", f"replicas {self.replica_count}")
        self.primary = self._start(common)
        address = f"127.0.0.1 {self.primary.port}"
        self.replicas = [self._start(f"{common}replicaof {address}") for _ in range(self.replica_count)]
        self._end_first_quarantine()

        monitoring = configuration("sentinel.conf").replace("10.0.0.1 6379", address)
        self.sentinels = [self._start(monitoring, is_sentinel=True) for _ in range(3)]
        until(self._do_sentinels_know_all, "the Sentinels meet", pause=1)

    def _do_sentinels_know_all(self) -> bool:
        return all(shows(sentinel, f"slaves={self.replica_count},sentinels=3") for sentinel in self.sentinels)

    def primary_port(self) -> int | None:
        address = ask(self.sentinels[0].port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "locks")
        return int(address[1]) if address else None

    def url(self) -> str:
        return f"redis-sentinel://{','.join(sentinel.address for sentinel in self.sentinels)}/locks"


class SentinelGroupWithOneReplica(SentinelGroup):
    """A group with `replicas 1`."""

    replica_count = 1


class Cluster(Setup):
    """Three shards. The other two only vote in a failover of the first one, so they have no replicas."""

    def __init__(self, running: ExitStack, version: str) -> None:
        super().__init__(running, version)

        config = configuration("redis.conf of every server") + configuration("redis.conf of every node")
        config = config.replace("replicas 2", f"replicas {self.replica_count}")
        self.primary = self._start(config)
        self._voters = [self._start(config) for _ in range(2)]
        self.replicas = [self._start(config) for _ in range(self.replica_count)]

        for shard, server in enumerate([self.primary, *self._voters]):
            server.call("CLUSTER", "ADDSLOTS", *range(shard * SLOTS // 3, (shard + 1) * SLOTS // 3))

        for epoch, server in enumerate(self._nodes, start=1):
            server.call("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        for server in self._nodes[1:]:
            server.call("CLUSTER", "MEET", "127.0.0.1", self.primary.port)

        for replica in self.replicas:
            self._attach(replica)
        until(self._do_all_know_the_replicas, "the nodes meet", pause=1)
        self._end_first_quarantine()

    def _attach(self, replica: Server) -> None:
        primary_id = self.primary.call("CLUSTER", "MYID")
        until(lambda: ask(replica.port, "CLUSTER", "REPLICATE", primary_id), "the replica knows its primary", pause=1)

    def _do_all_know_the_replicas(self) -> bool:
        return all(node.call("CLUSTER", "NODES").count("slave") == self.replica_count for node in self._nodes)

    def primary_port(self) -> int | None:
        ranges = ask(self._voters[0].port, "CLUSTER", "SLOTS") or []
        return next((int(port) for first_slot, _, (_, port, *_), *_ in ranges if first_slot == 0), None)

    def url(self) -> str:
        return f"redis-cluster://{','.join(node.address for node in self._nodes)}"


class ClusterWithOneReplica(Cluster):
    """A cluster whose first shard has `replicas 1`."""

    replica_count = 1
