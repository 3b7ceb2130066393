"""A primary, two replicas and three Sentinels on loopback, with a network that can cut the primary off."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from kit.paths import MODULE, TARGET
from kit.polling import ask, says
from kit.proxy import Proxy
from kit.server import Server
from kit.waiting import until

# What `make bench-failover` has installed.
PACKAGES = Path(os.environ.get("PACKAGES", TARGET / "peers"))
# In milliseconds. After a failover, a Sentinel may need a whole second to connect to the new primary. With 1000, it
# then sometimes takes that server for dead and promotes the other replica, too, which can lose any kind of lock.
DOWN_AFTER = 1_500
# As long as the owners of the client libraries: the host, the process, the program, and 32 random digits.
OWNER_PREFIX = "web-7d9f8c6b5-x2k4p/1/app/"


class Deployment:
    """The replicas, the Sentinels and their clients reach the primary through `network`."""

    def __init__(self, running: contextlib.ExitStack, settings: str, has_sentinels: bool, module: Path | None):
        def start(*lines: str, is_sentinel: bool = False) -> Server:
            server = Server(config="\n".join(lines), module=module, settings=settings.split(), is_sentinel=is_sentinel)
            return running.enter_context(server)

        self.primary = start()
        self.network = running.enter_context(Proxy(self.primary.port))

        address = f"127.0.0.1 {self.network.port if has_sentinels else self.primary.port}"
        self.replicas = [start(f"replicaof {address}") for _ in range(2)]
        until(lambda: all(says(replica, "master_link_status:up") for replica in self.replicas), "the replicas sync")

        watch = [f"sentinel monitor locks {address} 2", f"sentinel down-after-milliseconds locks {DOWN_AFTER}"]
        watch.append("sentinel failover-timeout locks 5000")
        self.sentinels = [start(*watch, is_sentinel=True) for _ in range(3 if has_sentinels else 0)]
        until(lambda: all(self.knows_all(sentinel) for sentinel in self.sentinels), "the Sentinels meet")

        if module:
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

    def promotions(self) -> int:
        return sum(replica.log().count("MASTER MODE enabled") for replica in self.replicas)

    def had_split_vote(self) -> bool:
        """Whether an election among the Sentinels had no winner. They try again after twice the failover timeout."""
        return any("-failover-abort-not-elected" in sentinel.log() for sentinel in self.sentinels)


@contextlib.contextmanager
def deployment(settings: str, has_sentinels: bool = True, module: Path | None = MODULE) -> Iterator[Deployment]:
    """Starts all servers, with these arguments for the module, and ends them afterwards."""
    with contextlib.ExitStack() as running:
        yield Deployment(running, settings, has_sentinels, module)
