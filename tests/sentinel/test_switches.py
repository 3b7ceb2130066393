"""Twenty plain Sentinel failovers under load, with leases of ten minutes."""

import contextlib
import time

from group import Load, count_overlaps, is_settled, module_settings, start_sentinels

from kit.polling import ask
from kit.server import Server
from kit.waiting import until

SWITCHES = 20


def primary_port(sentinel: Server) -> int:
    address = until(lambda: ask(sentinel.port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "locks"), "Sentinel answers")
    return int(address[1])


def switch(sentinel: Server) -> int:
    """Makes one failover, and returns how many held keys the new primary does not refuse."""
    load = Load(primary_port(sentinel))
    load.start()
    until(lambda: len(load.held) >= 50, "the primary grants")

    until(lambda: ask(sentinel.port, "SENTINEL", "FAILOVER", "locks"), "a failover begins")
    began = time.monotonic()
    until(lambda: "lock_majority:1" not in (ask(load.port, "INFO", "lock") or ""), "the majority is lost")
    took = time.monotonic() - began

    load.stop()

    until(lambda: primary_port(sentinel) != load.port, "Sentinel names the new primary")
    port = primary_port(sentinel)
    until(lambda: is_settled(port), "all servers follow it")

    overlaps = count_overlaps(port, load.held)
    print(f"{overlaps} of {len(load.held)} held keys granted again; the majority lasted for {took:.1f} s", flush=True)
    return overlaps


def test_no_manual_failover_grants_a_held_key_again() -> None:
    settings = module_settings()

    with contextlib.ExitStack() as running:
        primary = running.enter_context(Server(settings=settings))
        for _ in range(2):
            running.enter_context(Server(settings=settings, config=f"replicaof 127.0.0.1 {primary.port}"))
        until(lambda: is_settled(primary.port), "the replicas sync")

        sentinels = start_sentinels(running, primary.port)
        overlaps = sum(switch(sentinels[0]) for _ in range(SWITCHES))

    assert overlaps == 0, f"{overlaps} keys had two holders"
