"""The settings of the servers on which failovers and the price of `replicas` are measured."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from kit.group import ServerGroup
from kit.paths import MODULE, TARGET
from kit.polling import ask
from kit.waiting import until

# What `make bench` has installed.
PACKAGES = Path(os.environ.get("PACKAGES", TARGET / "peers"))
# In milliseconds. After a failover, a Sentinel may need a whole second to connect to the new primary. With 1000, it
# then sometimes takes that server for dead and promotes the other replica, too, which can lose any kind of lock.
DOWN_AFTER = 1_500
SENTINEL_CONFIG = f"sentinel down-after-milliseconds locks {DOWN_AFTER}\nsentinel failover-timeout locks 5000"
# As long as the owners of the client libraries: the host, the process, the program, and 32 random digits.
OWNER_PREFIX = "web-7d9f8c6b5-x2k4p/1/app/"


class Deployment(ServerGroup):
    """With Sentinels, these, their clients and the replicas reach the primary through `network`."""

    def __init__(self, running: contextlib.ExitStack, settings: str, has_sentinels: bool, module: Path | None):
        super().__init__(running, module=module, settings=settings.split(), has_proxy=has_sentinels)

        if has_sentinels:
            self.start_sentinels(SENTINEL_CONFIG)
        if module:
            until(self.grants, "the primary grants")

    def grants(self) -> bool:
        """A new installation has lost nothing, so its first quarantine is ended."""
        ask(self.primary.port, "LOCK.QUARANTINE", "END")
        return ask(self.primary.port, "LOCK.ACQUIRE", "ready", "tester", 1) is not None

    def primary_port(self) -> int:
        return super().primary_port() or self.network.port

    def promotions(self) -> int:
        return sum(replica.log().count("MASTER MODE enabled") for replica in self.replicas)


@contextlib.contextmanager
def deployment(settings: str, has_sentinels: bool = True, module: Path | None = MODULE) -> Iterator[Deployment]:
    """Starts all servers, with these arguments for the module, and ends them afterwards."""
    with contextlib.ExitStack() as running:
        yield Deployment(running, settings, has_sentinels, module)
