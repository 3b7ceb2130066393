"""The cluster of the manual, with the drop-in for its nodes."""

from collections.abc import Iterator
from contextlib import contextmanager

import manual
import pytest
from applications import TTL
from cluster import INSTANCES, Cluster, Node
from group import concurrently, eventually
from hosts import Host

HELD = "{order}:held"
FREE = "{order}:free"


@pytest.fixture
def cluster(hosts: list[Host]) -> Cluster:
    cluster = Cluster(hosts)
    cluster.set_up()

    return cluster


@contextmanager
def handing_over(cluster: Cluster) -> Iterator[Node]:
    """Yields a primary. After the block, a replica must have its role and its lock, and no quarantine."""
    old = cluster.primary_of(HELD)
    other_primaries = set(cluster.primaries()) - {old}
    _, token = old.call("LOCK.REENTER", HELD, "anna", TTL, "HOLD", 1)
    run_id = old.info()["run_id"]

    yield old

    eventually("systemd has restarted the server", lambda: old.info()["run_id"] != run_id)
    cluster.wait_until_complete()

    new = cluster.primary_of(HELD)
    assert new != old, "the server was back before the failover"
    assert set(cluster.primaries()) == other_primaries | {new}

    assert new.call("LOCK.RENEW", HELD, "anna", TTL) == token
    assert new.call("LOCK.ACQUIRE", FREE, "ben", TTL) > token
    assert new.call("LOCK.RELEASE", FREE, "ben") == 0


def test_a_replica_takes_over_before_systemd_restarts_a_crashed_primary(cluster: Cluster) -> None:
    with handing_over(cluster) as primary:
        # These nodes have started together, so their timers tick together, and two candidates often split the vote.
        abstaining, _ = cluster.replicas_of(primary)
        abstaining.call("CONFIG", "SET", "cluster-replica-no-failover", "yes")

        primary.host.run(f"systemctl kill --signal KILL {primary.unit}")


def test_a_restart_runs_the_hook_for_its_own_node(cluster: Cluster) -> None:
    first = cluster.hosts[0]
    assert manual.is_drop_in_listed(first)
    assert first.run(manual.block("setup.md", "# Check the cluster")) == ""

    restarted = []
    for _ in range(2):
        with handing_over(cluster) as primary:
            primary.host.run(f"systemctl restart {primary.unit}")

        successor = cluster.primary_of(HELD)
        assert f"{successor.address} has taken over, and this server can stop" in primary.host.journal(primary.unit)
        restarted.append(primary)

    assert [node.port in INSTANCES for node in restarted] == [False, True], "both kinds of unit must be tried"


def test_a_lock_and_a_write_survive_the_reboot_of_all_hosts(cluster: Cluster) -> None:
    primary = cluster.primary_of(HELD)
    token = primary.call("LOCK.ACQUIRE", HELD, "anna", TTL)
    primary.call("SET", "{order}:state", "paid")

    concurrently(Host.shut_down, cluster.hosts)
    concurrently(Host.boot, cluster.hosts)
    cluster.wait_until_complete()

    primary = cluster.primary_of(HELD)
    renewal = ["LOCK.RENEW", HELD, "anna", TTL, "RECLAIM", token]
    assert eventually("the renewal gets a reply", lambda: [primary.call(*renewal)]) == [token]
    assert primary.call("GET", "{order}:state") == "paid"
