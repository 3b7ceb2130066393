"""Twenty plain Sentinel failovers under load, with leases of ten minutes."""

import contextlib
import time

from leases import Load, count_overlaps, is_settled, start_group

from kit.group import ServerGroup
from kit.polling import ask
from kit.waiting import until

SWITCHES = 20


def primary_port(group: ServerGroup) -> int:
    return until(group.primary_port, "Sentinel answers")


def switch(group: ServerGroup) -> int:
    """Makes one failover, and returns how many held keys the new primary does not refuse."""
    load = Load(primary_port(group))
    load.start()
    until(lambda: len(load.held) >= 50, "the primary grants")

    until(lambda: ask(group.sentinels[0].port, "SENTINEL", "FAILOVER", "locks"), "a failover begins")
    began = time.monotonic()
    until(lambda: "lock_majority:1" not in (ask(load.port, "INFO", "lock") or ""), "the majority is lost")
    took = time.monotonic() - began

    load.stop()

    until(lambda: primary_port(group) != load.port, "Sentinel names the new primary")
    port = primary_port(group)
    until(lambda: is_settled(port), "all servers follow it")

    overlaps = count_overlaps(port, load.held)
    print(f"{overlaps} of {len(load.held)} held keys granted again; the majority lasted for {took:.1f} s", flush=True)
    return overlaps


def test_no_manual_failover_grants_a_held_key_again() -> None:
    with contextlib.ExitStack() as running:
        group = start_group(running)
        overlaps = sum(switch(group) for _ in range(SWITCHES))

    assert overlaps == 0, f"{overlaps} keys had two holders"
