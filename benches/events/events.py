"""The rows of the table: what is done to a setup that has a primary and clients."""

import random
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass

from setups import TAG, Cluster, ClusterWithOneReplica, SentinelGroup, SentinelGroupWithOneReplica, Setup

from kit.paths import ROOT, VERSIONS, server_program
from kit.polling import ask
from kit.server import Server
from kit.waiting import until


@dataclass(frozen=True)
class Event:
    """One row. `version` is a name of scripts/servers.txt."""

    name: str
    setup: Callable[[ExitStack, str], Setup]
    happen: Callable[[Setup], None]
    version: str = VERSIONS[0]


def set_on_all_servers(setup: Setup, name: str, value: object) -> None:
    for server in [setup.primary, *setup.replicas]:
        server.call("CONFIG", "SET", name, value)


def restart(setup: Setup, server: Server, seconds_down: float = 0) -> None:
    server.stop()
    time.sleep(seconds_down)
    server.start()
    setup.wait_until_ready(server)


def stop_hook(setup: Setup) -> None:
    hook = setup.run_script("stop-hook.sh", setup.primary)
    assert hook.returncode == 0, hook.stderr

    restart(setup, setup.primary)


def stop_without_hook(setup: Setup) -> None:
    setup.primary.stop()
    setup.wait_until_ready(setup.replicas[0])

    setup.primary.start()
    setup.wait_until_ready(setup.primary)


def restart_at_once(setup: Setup) -> None:
    restart(setup, setup.primary)


def coordinated_failover(setup: Setup) -> None:
    setup.sentinels[0].call("SENTINEL", "FAILOVER", "locks", "COORDINATED")


def cluster_failover(setup: Setup) -> None:
    setup.replicas[0].call("CLUSTER", "FAILOVER")


def replica_restart(setup: Setup) -> None:
    restart(setup, setup.replicas[0])


def rolling_restart_with_one_replica(setup: Setup, seconds_down: float = 0) -> None:
    for server in [*setup.replicas, setup.primary]:
        hook = setup.run_script("stop-hook.sh", server)
        assert "this is the only replica" in hook.stderr, hook.stderr

        restart(setup, server, seconds_down)
        until(lambda: ask(setup.primary_port() or 0, "LOCK.ACQUIRE", f"{TAG}next", "anna", 1), "grants", 90, pause=1)


def slow_rolling_restart_with_one_replica(setup: Setup) -> None:
    """Each server is away for longer than the 20 seconds that a default lease has left."""
    rolling_restart_with_one_replica(setup, seconds_down=25)


def crash(setup: Setup) -> None:
    setup.primary.kill()


def crash_with_lagging_successor(setup: Setup) -> None:
    """The only replica that Sentinel may promote lacks the last two seconds of grants and renewals."""
    lagging, current = setup.replicas
    current.call("CONFIG", "SET", "replica-priority", 0)

    def knows_the_priority(sentinel: Server) -> bool:
        replicas = sentinel.call("SENTINEL", "REPLICAS", "locks")
        return any(fields[fields.index("slave-priority") + 1] == "0" for fields in replicas)

    until(lambda: all(map(knows_the_priority, setup.sentinels)), "the Sentinels know the priority", pause=1)

    lagging.call("CONFIG", "SET", "masteruser", "nobody")
    lagging.call("CONFIG", "SET", "masterauth", "wrong")
    lagging.call("CLIENT", "KILL", "TYPE", "master")
    time.sleep(2)
    crash(setup)


def crash_with_slow_detection(setup: Setup) -> None:
    """With Sentinel's default timeout."""
    for sentinel in setup.sentinels:
        sentinel.call("SENTINEL", "SET", "locks", "down-after-milliseconds", 30_000)

    crash(setup)


def crash_and_start_wait(setup: Setup) -> None:
    server = setup.primary
    server.kill()

    command = [ROOT / "packaging/start-wait.sh", server_program(setup.version), server.file]
    environment = setup.script_environment(server)
    quiet = subprocess.DEVNULL
    server.process = subprocess.Popen(command, cwd=server.folder, env=environment, stdout=quiet, stderr=quiet)
    setup.wait_until_ready(server)


def crash_and_restart(setup: Setup) -> None:
    setup.primary.kill()
    setup.primary.start()


def plain_failover(setup: Setup) -> None:
    until(lambda: ask(setup.sentinels[0].port, "SENTINEL", "FAILOVER", "locks"), "the failover begins", pause=1)


def plain_failover_with_sync_delay(setup: Setup) -> None:
    """With the default of Redis."""
    set_on_all_servers(setup, "repl-diskless-sync-delay", 5)
    plain_failover(setup)


def plain_failover_with_slow_sync(setup: Setup) -> None:
    """Emulates a large data set: a full sync takes 40 ms for each of 1,000 keys."""
    setup.primary.call("MSET", *(word for number in range(1000) for word in (f"data{number}", "value")))
    set_on_all_servers(setup, "rdb-key-save-delay", 40_000)
    plain_failover(setup)


def paused_failover(setup: Setup) -> None:
    """The commands with which Bitnami's chart stops a primary, and the settings of docs/charts.md."""
    set_on_all_servers(setup, "repl-ping-replica-period", 30)
    setup.primary.call("CLIENT", "PAUSE", 22_000, "WRITE")
    plain_failover(setup)

    until(lambda: setup.primary_port() != setup.primary.port, "Sentinel names the new primary", pause=1)
    setup.primary.stop()


def freeze(setup: Setup) -> None:
    setup.primary.process.send_signal(signal.SIGSTOP)
    time.sleep(random.uniform(6, 9))
    setup.primary.process.send_signal(signal.SIGCONT)


def buffer_overrun(setup: Setup) -> None:
    """The limit is lowered from 256 MB, so that the write can be small."""
    set_on_all_servers(setup, "client-output-buffer-limit", "replica 1mb 0 0")
    setup.primary.call("MSET", *(word for number in range(16) for word in (f"big{number}", "x" * 500_000)))


EVENTS = [
    Event("sentinel-stop-hook", SentinelGroup, stop_hook),
    Event("sentinel-stop", SentinelGroup, stop_without_hook),
    Event("sentinel-restart", SentinelGroup, restart_at_once),
    Event("sentinel-coordinated-failover", SentinelGroup, coordinated_failover, version="valkey-9.1"),
    Event("sentinel-replica-restart", SentinelGroup, replica_restart),
    Event("sentinel-crash", SentinelGroup, crash),
    Event("sentinel-crash-lagging-replica", SentinelGroup, crash_with_lagging_successor),
    Event("sentinel-crash-start-wait", SentinelGroup, crash_and_start_wait),
    Event("sentinel-crash-restart", SentinelGroup, crash_and_restart),
    Event("sentinel-crash-slow-detection", SentinelGroup, crash_with_slow_detection),
    Event("sentinel-plain-failover", SentinelGroup, plain_failover),
    Event("sentinel-plain-failover-sync-delay", SentinelGroup, plain_failover_with_sync_delay),
    Event("sentinel-plain-failover-slow-sync", SentinelGroup, plain_failover_with_slow_sync),
    Event("sentinel-paused-failover", SentinelGroup, paused_failover),
    Event("sentinel-freeze", SentinelGroup, freeze),
    Event("sentinel-buffer-overrun", SentinelGroup, buffer_overrun),
    Event("sentinel-one-replica-rolling-restart", SentinelGroupWithOneReplica, rolling_restart_with_one_replica),
    Event("cluster-stop-hook", Cluster, stop_hook),
    Event("cluster-failover", Cluster, cluster_failover),
    Event("cluster-crash", Cluster, crash),
    Event("cluster-only-replica-restart", ClusterWithOneReplica, replica_restart),
    Event("cluster-one-replica-rolling-restart", ClusterWithOneReplica, rolling_restart_with_one_replica),
    Event("cluster-one-replica-slow-rolling-restart", ClusterWithOneReplica, slow_rolling_restart_with_one_replica),
]
