"""Long leases on a Sentinel group with the manual's settings, and whether a new primary grants them again."""

import contextlib
import itertools
import os
import re
import threading

from kit.group import ServerGroup
from kit.paths import ROOT
from kit.polling import ask
from kit.resp import Connection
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
    """The module's arguments in docs/setup.md. Others in the variable SETTINGS show what happens without one."""
    if "SETTINGS" in os.environ:
        return os.environ["SETTINGS"].split()

    lines: list[str] = re.findall(r"^loadmodule \S+ (.*)", (ROOT / "docs/setup.md").read_text(), re.MULTILINE)
    return next(line for line in lines if "replicas 2" in line).split()


def start_group(running: contextlib.ExitStack, has_proxy: bool = False) -> ServerGroup:
    group = ServerGroup(running, settings=module_settings(), has_proxy=has_proxy)
    until(lambda: is_settled(group.primary.port), "the primary has both replicas", pause=0.1)

    group.start_sentinels("sentinel down-after-milliseconds locks 5000\nsentinel failover-timeout locks 4000")
    return group


def count_overlaps(port: int, held: list[int]) -> int:
    """How many of the held keys this primary grants to a second owner."""
    with contextlib.closing(Connection(port, 30)) as connection:
        return sum(connection.call("LOCK.ACQUIRE", key, "second", TTL) is not None for key in held)


def is_settled(port: int) -> bool:
    """Whether this primary has both replicas. Its quarantine is ended, since it would not outlast the leases."""
    info = ask(port, "INFO", "lock") or ""
    is_complete = "lock_replicas_online:2" in info and "lock_failover_ready:1" in info
    return is_complete and ask(port, "LOCK.QUARANTINE", "END") is not None
