"""The rows of the table of events: what is done to a setup that has a primary and clients."""

import re
import time
from collections.abc import Callable
from dataclasses import dataclass

from setups import Cluster, DivisibleGroup, SentinelGroup, Setup

from kit.paths import ROOT
from kit.polling import ask, says
from kit.server import Server, frozen
from kit.waiting import until


@dataclass(frozen=True)
class Event:
    """One row. `config` has further lines for each server."""

    setup: type[Setup]
    description: str
    happen: Callable[[Setup], None]
    config: str = ""

    @property
    def name(self) -> str:
        return f"{self.setup.title}: {self.description}"


def restart(setup: Setup) -> None:
    setup.primary.stop()
    setup.primary.start()


def restart_replica(setup: Setup) -> None:
    setup.replicas[0].stop()
    setup.replicas[0].start()


def restart_with_hook(setup: Setup) -> None:
    hook = setup.run_script("stop-hook.sh", setup.primary)
    assert hook.returncode == 0, hook.stderr

    restart(setup)


def crash(setup: Setup) -> None:
    setup.primary.kill()


def crash_and_restart(setup: Setup) -> None:
    setup.primary.kill()
    setup.primary.start()


def crash_and_restart_after_delay(setup: Setup) -> None:
    """The server stays down for as long as the drop-in for cluster nodes tells systemd."""
    [delay] = re.findall(r"^RestartSec=(\d+)$", (ROOT / "packaging/systemd-cluster.conf").read_text(), re.MULTILINE)

    setup.primary.kill()
    time.sleep(int(delay))
    setup.primary.start()


def crash_with_slow_detection(setup: Setup) -> None:
    for sentinel in setup.sentinels:
        sentinel.call("SENTINEL", "SET", "locks", "down-after-milliseconds", 30_000)

    crash(setup)


def crash_with_lagging_successor(setup: Setup) -> None:
    """The only replica that Sentinel may promote lacks the last two seconds of grants and renewals."""
    lagging, current = setup.replicas
    current.call("CONFIG", "SET", "replica-priority", 0)

    def knows_the_priority(sentinel: Server) -> bool:
        replicas = sentinel.call("SENTINEL", "REPLICAS", "locks")
        return any(fields[fields.index("slave-priority") + 1] == "0" for fields in replicas)

    until(lambda: all(map(knows_the_priority, setup.sentinels)), "the Sentinels know the priority", pause=1)

    lagging.call("CONFIG", "SET", "masteruser", "nobody", "masterauth", "wrong")
    lagging.call("CLIENT", "KILL", "TYPE", "master")
    time.sleep(2)
    crash(setup)


def partition(setup: Setup) -> None:
    """It lasts until the run ends, so no quarantine can hide that the old primary goes on granting."""
    assert isinstance(setup, DivisibleGroup)
    setup.partition()

    until(lambda: setup.current_port() in (replica.port for replica in setup.replicas), "a failover", pause=1)


def stall(setup: Setup) -> None:
    """It wakes up at the worst time: one replica is promoted, and the other one may still follow the old primary."""
    with frozen(setup.primary):
        until(lambda: any(says(replica, "role:master") for replica in setup.replicas), "a promotion", pause=0.1)


def plain_failover(setup: Setup) -> None:
    until(lambda: ask(setup.sentinels[0].port, "SENTINEL", "FAILOVER", "locks"), "the failover begins", pause=1)


def cluster_failover(setup: Setup) -> None:
    setup.replicas[0].call("CLUSTER", "FAILOVER")


CRASH = Event(SentinelGroup, "the primary crashes, and stays down", crash)
LAGGING = Event(SentinelGroup, "a crash, and a lagging replica is promoted", crash_with_lagging_successor)
PARTITION = Event(DivisibleGroup, "the primary is partitioned", partition)
PLAIN_FAILOVER = Event(SentinelGroup, "a plain `SENTINEL FAILOVER`", plain_failover)

EVENTS = [
    Event(Setup, "a clean restart, with an AOF", restart, "appendonly yes"),
    Event(Setup, 'a clean restart, with `save ""` and no AOF', restart, 'save ""'),
    Event(Setup, "a crash, with `appendfsync always`", crash_and_restart, "appendonly yes\nappendfsync always"),
    Event(Setup, "a crash, with `appendfsync everysec`", crash_and_restart, "appendonly yes"),
    Event(Setup, "a crash, without an AOF", crash_and_restart),
    Event(SentinelGroup, "a replica restarts", restart_replica),
    Event(SentinelGroup, "the primary restarts with the stop hook", restart_with_hook),
    Event(SentinelGroup, "the primary restarts without it", restart),
    CRASH,
    Event(SentinelGroup, "the same, with Sentinel's default timeout of 30 s", crash_with_slow_detection),
    Event(SentinelGroup, "the primary crashes, and is back at once", crash_and_restart),
    LAGGING,
    PARTITION,
    Event(SentinelGroup, "the primary stalls, and wakes up during the failover", stall),
    PLAIN_FAILOVER,
    Event(Cluster, "`CLUSTER FAILOVER`", cluster_failover),
    Event(Cluster, "the primary crashes, and stays down", crash),
    Event(Cluster, "the primary crashes, and is back at once", crash_and_restart),
    Event(Cluster, "the same, but the drop-in delays its restart by 12 s", crash_and_restart_after_delay),
]
EVENTS_FOR_PEERS = [CRASH, LAGGING, PARTITION, PLAIN_FAILOVER]
