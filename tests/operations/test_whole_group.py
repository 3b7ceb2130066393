"""Stopping all servers of a group. A primary that outlives its replicas takes writes that they lack."""

import asyncio

import pytest
from groups import Cluster, SentinelGroup
from nodes import BOUND, Node, Outcome, Site, until
from other_application import beside_other_applications


async def shut_down(server: Node) -> Outcome:
    """As the drop-in, which ignores the hook's result. A hook that sits out its wait fails the test."""
    hook = await asyncio.wait_for(server.script("stop-hook.sh", REDISLOCK_WAIT="3600"), BOUND)
    await server.stop()

    return hook


async def start_all(group: SentinelGroup | Cluster) -> None:
    """The first servers are the primaries."""
    for server in group.servers:
        await server.start()

    for server in group.servers:
        await server.becomes_ready()


@pytest.mark.on_every_server
async def test_a_primary_does_not_wait_for_replicas_that_stop_with_it(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()
    primary, first, second = group.servers

    async with beside_other_applications(group):
        # Both replicas are gone before the hook begins.
        await first.stop()
        await second.stop()
        hook = await shut_down(primary)
        assert (hook.status, "no replica is online" in hook.output) == (1, True), hook
        await start_all(group)

        # The last replica leaves while the hook waits for the other one.
        await first.stop()
        stopping = asyncio.create_task(shut_down(primary))
        await asyncio.sleep(3)
        assert not stopping.done()

        await second.stop()
        assert (await stopping).status == 1
        await start_all(group)

        # The last replica's own hook waits for the other one, too.
        await first.stop()
        hook, _ = await asyncio.gather(shut_down(primary), shut_down(second))
        assert (hook.status, "all replicas are stopping" in hook.output) == (1, True), hook
        await start_all(group)


@pytest.mark.thorough
async def test_a_primary_still_waits_for_a_replica_that_restarts(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()
    primary, replica, _ = group.servers

    async with beside_other_applications(group):
        await shut_down(replica)
        stopping = asyncio.create_task(shut_down(primary))
        await asyncio.sleep(5)
        assert await primary.is_primary()

        await replica.start()
        hook = await stopping
        assert hook.status == 0, hook


@pytest.mark.thorough
@pytest.mark.parametrize("kind", [SentinelGroup, Cluster])
async def test_a_primary_still_waits_for_replicas_that_run_without_a_link(
    site: Site, kind: type[SentinelGroup | Cluster]
) -> None:
    """As replicas do while they load their files."""
    deployment = kind(site)
    await deployment.start()
    primary = deployment.servers[0]

    async with beside_other_applications(deployment):
        await primary.ask("ACL", "SETUSER", "default", "-psync", "-sync")
        await primary.ask("CLIENT", "KILL", "TYPE", "replica")
        stopping = asyncio.create_task(shut_down(primary))
        await asyncio.sleep(5)
        assert not stopping.done(), stopping.result()

        # A replica whose PSYNC was just refused tries SYNC next, and would then stay unready for a failover.
        await primary.ask("ACL", "SETUSER", "default", "+psync")
        hook = await stopping
        assert hook.status == 0, hook


@pytest.mark.thorough
async def test_a_primary_that_sentinel_has_replaced_can_stop(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()
    primary = group.servers[0]

    await until("the failover begins", lambda: group.sentinels[0].ask("SENTINEL", "FAILOVER", "locks"))
    await primary.shows(connected_slaves=0)

    hook = await primary.script("stop-hook.sh")
    assert (hook.status, "this replica can stop" in hook.output) == (0, True), hook


@pytest.mark.quick
@pytest.mark.on_every_server
async def test_a_whole_group_stops_and_starts_by_the_manual(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()
    primary, *replicas = group.servers

    async with beside_other_applications(group):
        for sentinel in group.sentinels:
            await sentinel.stop()
        for server in [primary, *replicas]:
            await server.script("stop-hook.sh", REDISLOCK_WAIT="1")
            await server.stop()

        for node in [primary, *group.sentinels, *replicas]:
            await node.start()
        for server in group.servers:
            await server.becomes_ready()

    assert await group.primaries() == [primary]


@pytest.mark.thorough
@pytest.mark.on_every_server
async def test_a_whole_cluster_stops_and_starts_by_the_manual(site: Site) -> None:
    cluster = Cluster(site)
    await cluster.start()
    primaries = await cluster.primaries()

    async with beside_other_applications(cluster):
        for server in await cluster.replicas() + primaries:
            await server.script("stop-hook.sh", REDISLOCK_WAIT="1")
            await server.stop()

        await start_all(cluster)

    assert await cluster.primaries() == primaries
