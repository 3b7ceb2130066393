"""A cluster on loopback."""

import itertools
from contextlib import ExitStack

from .server import Server
from .waiting import until


def form_cluster(first: Server, second: Server, *others: Server) -> None:
    """Gives each of the first two servers half of the slots, and waits until all know that."""
    members = [first, second, *others]
    first.call("CLUSTER", "ADDSLOTS", *range(8192))
    second.call("CLUSTER", "ADDSLOTS", *range(8192, 16384))

    for epoch, member in enumerate(reversed(members), 1):
        member.call("CLUSTER", "SET-CONFIG-EPOCH", epoch)
    for member, peer in itertools.combinations(members, 2):
        member.call("CLUSTER", "MEET", peer.host, peer.port)

    until(lambda: all("state:ok" in each.call("CLUSTER", "INFO") for each in members), pause=0.2)


def start_cluster(running: ExitStack, version: str, config: str = "") -> list[Server]:
    """Returns two primaries, and then a replica of the first. All run until `running` closes."""
    # A busy machine must not cause a failover.
    config = f"cluster-enabled yes\ncluster-node-timeout 60000\n{config}"
    first, second, replica = (running.enter_context(Server(version, config=config)) for _ in range(3))
    form_cluster(first, second, replica)

    replica.call("CLUSTER", "REPLICATE", first.call("CLUSTER", "MYID"))
    until(lambda: replica.info()["master_link_status"] == "up", "the replica syncs", pause=0.1)

    return [first, second, replica]
