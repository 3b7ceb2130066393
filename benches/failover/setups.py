"""One server, the manual's Sentinel group and its cluster, on loopback and without passwords."""

import asyncio
import os
import re
import subprocess
import threading
from contextlib import ExitStack
from pathlib import Path

from kit.group import ServerGroup
from kit.partition import Relay
from kit.paths import MODULE, ROOT, server_program
from kit.polling import ask, says
from kit.server import Server
from kit.waiting import until

# Several runs share a machine. In memory, their syncs to the disk don't stall each other.
MEMORY = Path("/dev/shm") if os.access("/dev/shm", os.W_OK) else None
SLOTS = 16_384
TAG = "{b}"
"""All keys have this hash tag. Its slot, 3300, belongs to the first shard."""


def configuration(title: str) -> str:
    """The block of the manual that begins with this comment, without its addresses, passwords and module."""
    manual = "".join(page.read_text() for page in (ROOT / "docs").glob("*.md"))
    [block] = re.findall(f"```text\n# {title}\n(.*?)```", manual, re.DOTALL)

    return re.sub(r"(?m)^(loadmodule .*|bind .*|sentinel monitor .*|.*password)\n", "", block)


class Setup(ServerGroup):
    """One server with Redis's default persistence. Subclasses add to it.

    Args:
        running: Gets the cleanup of each server.
        settings: The arguments of the module, or None for servers without it.
        config: Further lines for each server.
    """

    title = "one server"

    def __init__(self, running: ExitStack, settings: str | None, config: str) -> None:
        self.has_module = settings is not None
        loadmodule = f"loadmodule {MODULE} {settings}" if self.has_module else ""
        config = f"save 3600 1 300 100 60 10000\n{loadmodule}\n{config}"

        super().__init__(running, config=config, module=None, parent=MEMORY, replica_count=0)

    def current_port(self) -> int:
        """Where a client that looks the primary up is sent."""
        return self.primary_port() or self._announced_port

    def near_port(self) -> int:
        """Where a client on the first primary's side of a partition ends up: there, for as long as it is a primary."""
        return self.primary.port if says(self.primary, "role:master") else self.current_port()

    def primary_port(self) -> int | None:
        return super().primary_port() if self.sentinels else None

    def ports(self) -> set[int]:
        """All ports under which a primary can appear."""
        return {self._announced_port, *(node.port for node in self.nodes if not node.is_sentinel)}

    def run_script(self, name: str, server: Server, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs a script of `packaging` for this server."""
        program = server_program(self.version).resolve()
        environment = os.environ | {
            "REDISLOCK_PORT": str(server.port),
            "REDISLOCK_SENTINELS": " ".join(sentinel.address for sentinel in self.sentinels),
            "REDISLOCK_CLI": str(program.with_name(program.name.replace("-server", "-cli"))),
        }

        command = [str(ROOT / "packaging" / name), *arguments]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    def _wait_until_ready(self) -> None:
        options = [] if self.has_module else ["--without-module"]

        def is_ready(server: Server) -> bool:
            return self.run_script("ready-probe.sh", server, *options).returncode == 0

        until(lambda: all(map(is_ready, [*self.replicas, self.primary])), "the servers are ready", 120, pause=1)


class SentinelGroup(Setup):
    """A primary, two replicas and three Sentinels. The module tells machines apart, so they use three addresses."""

    title = "Sentinel"

    def __init__(self, running: ExitStack, settings: str | None, config: str) -> None:
        config = f"{configuration('redis.conf of every server')}protected-mode no\n{config}"
        super().__init__(running, settings, f"replica-announce-ip 127.0.0.1\n{config}")
        self._announced_port = self._publish_primary()

        machines = [f"bind-source-addr 127.0.3.{number}\n" for number in (1, 2, 3)]
        replicaof = f"replicaof 127.0.0.1 {self._announced_port}"
        self.replicas = [self.start_server(machine + replicaof) for machine in machines[1:]]
        self._wait_until_ready()

        for machine in machines:
            self.start_sentinel(f"{machine}sentinel announce-ip 127.0.0.1\n{configuration('sentinel.conf')}")
        until(lambda: all(map(self._knows_all, self.sentinels)), "the Sentinels meet", pause=0.5)

    def _publish_primary(self) -> int:
        """Returns the port under which all others know the first primary."""
        return self.primary.port


class DivisibleGroup(SentinelGroup):
    """A group whose primary is behind a relay. Other events go without it, because it would hide a closed port."""

    def partition(self) -> None:
        """Cuts the primary off from its replicas and all Sentinels. Clients still reach it."""
        self._loop.call_soon_threadsafe(self._relay.partition)

    def _publish_primary(self) -> int:
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

        relay = Relay.to(self.primary.port)
        self._relay = asyncio.run_coroutine_threadsafe(relay.__aenter__(), self._loop).result()
        self._running.callback(
            lambda: asyncio.run_coroutine_threadsafe(relay.__aexit__(None, None, None), self._loop).result()
        )

        return self._relay.port


class Cluster(Setup):
    """Three shards. The other two only vote in a failover of the first one, so they have no replicas."""

    title = "cluster"

    def __init__(self, running: ExitStack, settings: str | None, config: str) -> None:
        manual = configuration("redis.conf of every server") + configuration("redis.conf of every node")
        super().__init__(running, settings, manual + config)

        self._voters = [self.start_server() for _ in range(2)]
        self.replicas = [self.start_server() for _ in range(2)]

        for shard, server in enumerate([self.primary, *self._voters]):
            server.call("CLUSTER", "ADDSLOTS", *range(shard * SLOTS // 3, (shard + 1) * SLOTS // 3))

        for epoch, server in enumerate(self.nodes, start=1):
            server.call("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        for server in self.nodes[1:]:
            server.call("CLUSTER", "MEET", "127.0.0.1", self.primary.port)

        for replica in self.replicas:
            self._attach(replica)
        until(self._do_all_know_the_replicas, "the nodes meet", pause=1)
        self._wait_until_ready()

    def primary_port(self) -> int | None:
        ranges = ask(self._voters[0].port, "CLUSTER", "SLOTS") or []
        return next((int(port) for first_slot, _, (_, port, *_), *_ in ranges if first_slot == 0), None)

    def _attach(self, replica: Server) -> None:
        primary_id = self.primary.call("CLUSTER", "MYID")
        until(lambda: ask(replica.port, "CLUSTER", "REPLICATE", primary_id), "the replica knows its primary", pause=1)

    def _do_all_know_the_replicas(self) -> bool:
        return all(node.call("CLUSTER", "NODES").count("slave") == len(self.replicas) for node in self.nodes)
