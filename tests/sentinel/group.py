"""A primary with two replicas and three Sentinels, and the load on it."""

import contextlib
import itertools
import os
import re
import threading

from kit.paths import ROOT
from kit.polling import ask
from kit.resp import Connection
from kit.server import Server
from kit.waiting import until

TTL = 600_000
KEYS = itertools.count()


class Load(threading.Thread):
    """Takes about 50 long and 50 short leases a second at one server, and releases none."""

    def __init__(self, port: int):
        super().__init__(daemon=True)
        self.port = port
        self.held: list[int] = []
        self.short_grants = 0
        self.is_done = threading.Event()

    def run(self) -> None:
        while not self.is_done.wait(0.02):
            if ask(self.port, "LOCK.ACQUIRE", next(KEYS), "first", 1_000):
                self.short_grants += 1

            key = next(KEYS)
            if ask(self.port, "LOCK.ACQUIRE", key, "first", TTL):
                self.held.append(key)

    def stop(self) -> None:
        self.is_done.set()
        self.join()


def module_settings() -> list[str]:
    """The module's arguments in docs/setups.md. Others in the variable SETTINGS show what happens without one."""
    if "SETTINGS" in os.environ:
        return os.environ["SETTINGS"].split()

    lines: list[str] = re.findall(r"^loadmodule \S+ (.*)", (ROOT / "docs/setups.md").read_text(), re.MULTILINE)
    return next(line for line in lines if "replicas 2" in line).split()


def start_sentinels(running: contextlib.ExitStack, port: int) -> list[Server]:
    """Starts three Sentinels for the primary at this port, and waits until they know each other and the replicas."""
    config = f"sentinel monitor locks 127.0.0.1 {port} 2\n"
    config += "sentinel down-after-milliseconds locks 5000\nsentinel failover-timeout locks 4000"
    sentinels = [running.enter_context(Server(config=config, is_sentinel=True)) for _ in range(3)]

    def knows_all(sentinel: Server) -> bool:
        return "slaves=2,sentinels=3" in (ask(sentinel.port, "INFO", "sentinel") or "")

    until(lambda: all(map(knows_all, sentinels)), "the Sentinels meet", pause=0.1)
    return sentinels


def count_overlaps(port: int, held: list[int]) -> int:
    """How many of the held keys this primary grants to a second owner."""
    with contextlib.closing(Connection(port, 30)) as connection:
        return sum(connection.call("LOCK.ACQUIRE", key, "second", TTL) is not None for key in held)


def is_settled(port: int) -> bool:
    """Whether this primary has both replicas. Its quarantine is ended, since it would not outlast the leases."""
    info = ask(port, "INFO", "lock") or ""
    is_complete = "lock_replicas_online:2" in info and "lock_failover_ready:1" in info
    return is_complete and ask(port, "LOCK.QUARANTINE", "END") is not None
