"""Twenty partitions under load, which heal just after Sentinel's promotion.

The old primary then gets a majority back for a moment, from the replica that Sentinel has not moved yet. It must not
confirm a lease of ten minutes in that moment. The servers have the settings of docs/setup.md.
"""

import contextlib
from concurrent.futures import ThreadPoolExecutor

from leases import Load, count_overlaps, start_group

from kit.polling import ask, says
from kit.proxy import Proxy
from kit.waiting import until

PARTITIONS = 20

# Each partition has servers of its own, and mostly waits for Sentinel.
CONCURRENT_GROUPS = 4

# Sentinel often moves the other replica before that has reconnected. Such a partition tests nothing, and is repeated.
ATTEMPTS = 20


def has_majority(port: int) -> bool:
    return "lock_majority:1" in (ask(port, "INFO", "lock") or "")


def cut_off(network: Proxy, resets_connections: bool) -> None:
    """The primary notices a reset at once, but dropped packets only after seconds."""
    network.silent = True
    network.silence()

    if resets_connections:
        network.cut()


def repair(network: Proxy) -> None:
    """The connections have lost bytes, so they must be made again."""
    network.silent = False
    network.cut()


def try_partition(resets_connections: bool) -> int | None:
    """Starts a group and partitions it once.

    Returns how many held keys the new primary does not refuse, or None if the old primary has not granted again.
    """
    with contextlib.ExitStack() as running:
        # Only the clients reach the primary directly.
        group = start_group(running, has_proxy=True)

        load = Load(group.primary.port)
        load.start()
        running.callback(load.stop)
        until(lambda: len(load.held) >= 50, "the primary grants")

        cut_off(group.network, resets_connections)
        successor = until(
            lambda: next((replica for replica in group.replicas if says(replica, "role:master")), None),
            "Sentinel promotes a replica",
            pause=0.05,
        )
        short_grants_before = load.short_grants
        repair(group.network)

        until(lambda: has_majority(successor.port), "the other replica follows the new primary", pause=0.1)
        load.stop()

        late_grants = load.short_grants - short_grants_before
        if not late_grants:
            return None

        # The quarantine would not outlast the leases.
        until(lambda: ask(successor.port, "LOCK.QUARANTINE", "END") is not None, "the quarantine ends")
        overlaps = count_overlaps(successor.port, load.held)

    print(
        f"{'connections reset' if resets_connections else 'packets dropped'}:",
        f"{overlaps} of {len(load.held)} held keys granted again;",
        f"the old primary confirmed {late_grants} short leases after the promotion",
        flush=True,
    )
    return overlaps


def partition(number: int) -> int:
    """Partitions new groups until the old primary of one grants again. Returns the overlaps in that group."""
    for _ in range(ATTEMPTS):
        overlaps = try_partition(resets_connections=number % 2 == 1)
        if overlaps is not None:
            return overlaps

    raise TimeoutError("no old primary got its majority back")


def test_no_healed_partition_grants_a_held_key_again() -> None:
    with ThreadPoolExecutor(CONCURRENT_GROUPS) as groups:
        overlaps = sum(groups.map(partition, range(PARTITIONS)))

    assert overlaps == 0, f"{overlaps} keys had two holders"
