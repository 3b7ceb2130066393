"""The Sentinel group and the cluster of the manual, on loopback and without passwords."""

import os
import re
import subprocess
from abc import ABC, abstractmethod
from contextlib import ExitStack
from pathlib import Path

from kit.group import ServerGroup
from kit.paths import MODULE, ROOT, server_program
from kit.polling import ask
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

    return re.sub(r"(?m)^(bind .*|sentinel monitor .*|.*password)\n", "", block)


class Setup(ServerGroup, ABC):
    """A group with the manual's `redis.conf`. Its primary is the first primary of the keys with `TAG`."""

    replica_count = 2

    def _server_config(self) -> str:
        return configuration("redis.conf of every server").replace("replicas 2", f"replicas {self.replica_count}")

    @abstractmethod
    def url(self) -> str:
        """The address for the CLI."""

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

    def _end_first_quarantine(self) -> None:
        for server in [*self.replicas, self.primary]:
            self.wait_until_ready(server)

        self.primary.call("LOCK.QUARANTINE", "END")


class SentinelGroup(Setup):
    """A primary, two replicas and three Sentinels."""

    def __init__(self, running: ExitStack, version: str) -> None:
        config = self._server_config()
        super().__init__(running, version, config=config, module=None, parent=MEMORY, replica_count=self.replica_count)

        self._end_first_quarantine()
        self.start_sentinels(configuration("sentinel.conf"))

    def url(self) -> str:
        return f"redis-sentinel://{','.join(sentinel.address for sentinel in self.sentinels)}/locks"


class SentinelGroupWithOneReplica(SentinelGroup):
    """A group with `replicas 1`."""

    replica_count = 1


class Cluster(Setup):
    """Three shards. The other two only vote in a failover of the first one, so they have no replicas."""

    def __init__(self, running: ExitStack, version: str) -> None:
        config = self._server_config() + configuration("redis.conf of every node")
        super().__init__(running, version, config=config, module=None, parent=MEMORY, replica_count=0)

        # A node of a cluster refuses `replicaof`, so the replicas are attached below.
        self._voters = [self.start_server() for _ in range(2)]
        self.replicas = [self.start_server() for _ in range(self.replica_count)]

        for shard, server in enumerate([self.primary, *self._voters]):
            server.call("CLUSTER", "ADDSLOTS", *range(shard * SLOTS // 3, (shard + 1) * SLOTS // 3))

        for epoch, server in enumerate(self.nodes, start=1):
            server.call("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        for server in self.nodes[1:]:
            server.call("CLUSTER", "MEET", "127.0.0.1", self.primary.port)

        for replica in self.replicas:
            self._attach(replica)
        until(self._do_all_know_the_replicas, "the nodes meet", pause=1)
        self._end_first_quarantine()

    def _attach(self, replica: Server) -> None:
        primary_id = self.primary.call("CLUSTER", "MYID")
        until(lambda: ask(replica.port, "CLUSTER", "REPLICATE", primary_id), "the replica knows its primary", pause=1)

    def _do_all_know_the_replicas(self) -> bool:
        return all(node.call("CLUSTER", "NODES").count("slave") == self.replica_count for node in self.nodes)

    def primary_port(self) -> int | None:
        ranges = ask(self._voters[0].port, "CLUSTER", "SLOTS") or []
        return next((int(port) for first_slot, _, (_, port, *_), *_ in ranges if first_slot == 0), None)

    def url(self) -> str:
        return f"redis-cluster://{','.join(node.address for node in self.nodes)}"


class ClusterWithOneReplica(Cluster):
    """A cluster whose first shard has `replicas 1`."""

    replica_count = 1
