"""The servers on which the price of `replicas` is measured."""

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
# As long as the owners of the client libraries: the host, the process, the program, and 32 random digits.
OWNER_PREFIX = "web-7d9f8c6b5-x2k4p/1/app/"


def grants(servers: ServerGroup) -> bool:
    """A new installation has lost nothing, so its first quarantine is ended."""
    ask(servers.primary.port, "LOCK.QUARANTINE", "END")
    return ask(servers.primary.port, "LOCK.ACQUIRE", "ready", "tester", 1) is not None


@contextlib.contextmanager
def deployment(settings: str, module: Path | None = MODULE) -> Iterator[ServerGroup]:
    """Starts a primary and two replicas, with these arguments for the module, and ends them afterwards."""
    with contextlib.ExitStack() as running:
        servers = ServerGroup(running, module=module, settings=settings.split())
        if module:
            until(lambda: grants(servers), "the primary grants")

        yield servers
