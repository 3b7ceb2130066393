"""What a restart costs a group with the setting `replicas` if the stop hook does not run."""

import pytest
from groups import SentinelGroup
from hook_faults import configure_sentinels
from load import answer_to, begins_a_quarantine, under_load
from nodes import Node, Site
from slow_replicas import GroupWithSlowLinks


async def use_the_manuals_detection_time(group: SentinelGroup) -> None:
    """Only the first Sentinel can reach its quorum, so the election can't end in a tie."""
    for sentinel in group.sentinels[1:]:
        await sentinel.ask("SENTINEL", "SET", "locks", "quorum", 4)

    await configure_sentinels(group, "down-after-milliseconds", 5000)


async def stop_without_hook(server: Node, other: Node) -> None:
    """Stops the server, and waits until `other` is ready. If a primary has stopped, that takes a failover."""
    await server.stop()
    await other.becomes_ready()


@pytest.mark.on_every_server
async def test_a_rolling_restart_without_the_hook(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()
    primary, *replicas = group.servers

    async with under_load(group):
        for replica in replicas:
            await stop_without_hook(replica, other=primary)
            await replica.start()
            await replica.becomes_ready()

        await use_the_manuals_detection_time(group)
        await stop_without_hook(primary, other=replicas[0])
        await configure_sentinels(group, "down-after-milliseconds", 30_000)

        await primary.start()
        await primary.becomes_ready()

    assert not await primary.is_primary()


@pytest.mark.thorough
@pytest.mark.on_every_server
async def test_a_primary_that_starts_again_at_once_begins_a_quarantine(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()
    primary = group.servers[0]
    assert await answer_to("anna", primary) == "granted"

    await primary.stop()
    await primary.start()

    await begins_a_quarantine(primary)


@pytest.mark.thorough
@pytest.mark.on_every_server
async def test_only_from_redis_7_0_on_a_stop_waits_for_lagging_replicas(site: Site) -> None:
    group = GroupWithSlowLinks(site)
    await group.start()
    primary, *replicas = group.servers
    does_wait = site.server != "redis-6.2"

    # Each case leaves a busy machine room: 8 s fit into the timeout, and a minute outlasts the test.
    if does_wait:
        await primary.ask("CONFIG", "SET", "shutdown-timeout", 60)
    group.delay_all(8 if does_wait else 60)

    await primary.ask("SET", "customer", 1)
    await primary.stop()

    for replica in replicas:
        assert await replica.ask("EXISTS", "customer") == does_wait
