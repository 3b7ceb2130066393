"""A primary with its replicas and Sentinels, on loopback."""

from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from .paths import MODULE, VERSIONS
from .polling import ask, says
from .proxy import Proxy
from .server import Server
from .waiting import until


class ServerGroup:
    """Starts a primary and its replicas, and waits until these are in sync. All servers run until `running` closes.

    A new primary may be in a quarantine, which the caller ends if it wants to. The Sentinels call the group `locks`.

    Args:
        running: Gets the cleanup of each server.
        version: As for `Server`, and so are `config`, `module`, `settings` and `parent`.
        replica_count: How many replicas follow the primary.
        has_proxy: Whether the replicas and the Sentinels reach the primary through the attribute `network`, a
            `Proxy` that can partition it.

    Attributes:
        nodes: All servers and Sentinels, in the order in which they were started.
    """

    def __init__(
        self,
        running: ExitStack,
        version: str = VERSIONS[0],
        *,
        config: str = "",
        module: Path | None = MODULE,
        settings: Sequence[object] = (),
        parent: Path | None = None,
        replica_count: int = 2,
        has_proxy: bool = False,
    ) -> None:
        self.version = version
        self.nodes: list[Server] = []
        self.sentinels: list[Server] = []
        self._running = running
        self._config = config
        self._module = module
        self._settings = settings
        self._parent = parent

        self.primary = self.start_server()
        self._announced_port = self.primary.port
        if has_proxy:
            self.network = running.enter_context(Proxy(self.primary.port))
            self._announced_port = self.network.port

        self.replicas = [self.start_server(f"replicaof 127.0.0.1 {self._announced_port}") for _ in range(replica_count)]
        until(self._are_replicas_in_sync, "the replicas sync", pause=0.1)

    def start_server(self, config: str = "") -> Server:
        """Starts a server with the group's configuration, and these further lines."""
        config = f"{self._config}\n{config}"
        server = Server(self.version, config=config, module=self._module, settings=self._settings, parent=self._parent)
        return self._start(server)

    def start_sentinel(self, config: str) -> Server:
        """Starts one Sentinel that monitors the first primary, with a quorum of 2 and these further lines."""
        config = f"sentinel monitor locks 127.0.0.1 {self._announced_port} 2\n{config}"
        sentinel = self._start(Server(self.version, config=config, is_sentinel=True, parent=self._parent))

        self.sentinels.append(sentinel)
        return sentinel

    def start_sentinels(self, config: str) -> None:
        """Starts three Sentinels, and waits until they know each other and the replicas."""
        for _ in range(3):
            self.start_sentinel(config)

        until(lambda: all(map(self._knows_all, self.sentinels)), "the Sentinels meet", pause=0.1)

    def primary_port(self) -> int | None:
        """Where the first Sentinel sends clients, or None if it does not answer."""
        address = ask(self.sentinels[0].port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "locks")
        return int(address[1]) if address else None

    def had_split_vote(self) -> bool:
        """Whether an election among the Sentinels had no winner. They try again after twice the failover timeout."""
        return any("-failover-abort-not-elected" in sentinel.log() for sentinel in self.sentinels)

    def _start(self, node: Server) -> Server:
        self.nodes.append(self._running.enter_context(node))
        return node

    def _are_replicas_in_sync(self) -> bool:
        return all(says(replica, "master_link_status:up") for replica in self.replicas)

    def _knows_all(self, sentinel: Server) -> bool:
        return f"slaves={len(self.replicas)},sentinels=3" in (ask(sentinel.port, "INFO", "sentinel") or "")
