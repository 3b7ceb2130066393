"""The stop hook and the doctor in a shard where CLUSTER FAILOVER has left a replica behind the old primary."""

import asyncio
import signal

import pytest
from groups import Cluster, key_in
from nodes import BOUND, Node, Site, until
from sender import Sender


async def fail_over(cluster: Cluster, promoted: Node) -> None:
    await promoted.ask("CLUSTER", "FAILOVER")
    await promoted.shows(role="master")
    await cluster.agrees()


async def leave_behind(replica: Node, old_primary: Node, *, needs_full_sync: bool) -> None:
    """The server does this only after a rare order of messages. So this writes the result into the cluster's file."""
    members = (await replica.ask("CLUSTER", "NODES")).splitlines()
    _, _, _, followed_id, *_ = next(line for line in members if "myself" in line).split()
    old_primary_id = await old_primary.ask("CLUSTER", "MYID")

    await replica.shows(master_link_status="up")
    await replica.stop()

    file = replica.file.with_name("nodes.conf")
    file.write_text(file.read_text().replace(f"myself,slave {followed_id}", f"myself,slave {old_primary_id}"))

    await replica.start()
    await replica.shows(master_port=old_primary.port)

    # After its start, the replica needs a full sync. The old primary gives one only while it lacks this setting.
    if not needs_full_sync:
        await old_primary.ask("CONFIG", "SET", "lock.replicas", 0)
        await replica.shows(master_link_status="up")
        await old_primary.ask("CONFIG", "SET", "lock.replicas", 2)


async def lists(observer: Node, member: Node, word: str) -> bool:
    """Whether the member's line in the observer's CLUSTER NODES has this word."""
    lines = (await observer.ask("CLUSTER", "NODES")).splitlines()
    return any(f":{member.port}@" in line and word in line for line in lines)


@pytest.mark.parametrize(
    ("stopped", "needs_full_sync"),
    [
        ("old_primary", False),
        pytest.param("old_primary", True, marks=pytest.mark.thorough),
        pytest.param("promoted", False, marks=pytest.mark.thorough),
        pytest.param("left_behind", False, marks=pytest.mark.thorough),
    ],
)
async def test_the_hook_repoints_a_chained_replica(site: Site, stopped: str, needs_full_sync: bool) -> None:
    cluster = Cluster(site)
    await cluster.start()
    old_primary, _, promoted, left_behind, *_ = cluster.servers

    await fail_over(cluster, promoted)
    await leave_behind(left_behind, old_primary, needs_full_sync=needs_full_sync)
    await promoted.shows(lock_replicas_online=1)
    await promoted.ask("LOCK.QUARANTINE", "END")

    if not needs_full_sync:
        [advice] = [finding["why"] for finding in await cluster.findings() if finding["rule"] == "chain"]
        assert "CLUSTER REPLICATE" in advice

    server = {"old_primary": old_primary, "promoted": promoted, "left_behind": left_behind}[stopped]
    hook = await server.script("stop-hook.sh")
    assert (hook.status, "may cost a quarantine" in hook.output) == (0, False), hook

    await server.stop()
    assert await Sender(cluster, key_in(0, "order")).send("LOCK.ACQUIRE", "owner", 1000) > 0


@pytest.mark.thorough
async def test_the_hook_does_not_repoint_replicas_that_follow_the_primary(site: Site) -> None:
    cluster = Cluster(site)
    await cluster.start()
    primary, _, replica, *_ = cluster.servers
    await primary.ask("CONFIG", "RESETSTAT")

    hook = await replica.script("stop-hook.sh")
    assert hook.status == 0, hook
    assert "cmdstat_psync" not in await primary.info()


@pytest.mark.thorough
async def test_the_hook_does_not_wait_for_a_chained_replica_that_hangs(site: Site) -> None:
    """This hook has no program `timeout`, so a request to that replica would never end."""
    cluster = Cluster(site)
    await cluster.start()
    old_primary, _, promoted, left_behind, *_ = cluster.servers

    await fail_over(cluster, promoted)
    await leave_behind(left_behind, old_primary, needs_full_sync=False)

    old_primary_id = await old_primary.ask("CLUSTER", "MYID")
    await until("the old primary knows of the chain", lambda: lists(old_primary, left_behind, old_primary_id))

    left_behind.server.process.send_signal(signal.SIGSTOP)
    await until("the old primary takes the replica for down", lambda: lists(old_primary, left_behind, "fail"))

    hook = await asyncio.wait_for(old_primary.script("stop-hook.sh", REDISLOCK_WAIT="3"), BOUND)
    assert (hook.status, "another replica is missing" in hook.output) == (1, True), hook


@pytest.mark.thorough
async def test_the_hook_repoints_a_chained_replica_that_may_not_fail_over(site: Site) -> None:
    """Its flag `nofailover` must not pass for `fail`."""
    cluster = Cluster(site)
    await cluster.start()
    old_primary, _, promoted, left_behind, *_ = cluster.servers

    await fail_over(cluster, promoted)
    await leave_behind(left_behind, old_primary, needs_full_sync=False)
    await left_behind.ask("CONFIG", "SET", "cluster-replica-no-failover", "yes")
    await until("the old primary knows of the flag", lambda: lists(old_primary, left_behind, "nofailover"))

    hook = await old_primary.script("stop-hook.sh")
    assert hook.status == 0, hook
    await left_behind.shows(master_port=promoted.port)
