"""The procedures of docs/operate.md for a group or shard that has only one replica."""

import pytest
from groups import Cluster, Deployment, SentinelGroup, permissions
from load import under_load
from nodes import OPERATOR, Site
from other_application import beside_other_applications
from removal import follow_the_doctor, follow_the_page, unload
from restarts import restart

Kind = type[SentinelGroup | Cluster]


async def with_one_replica(deployment: SentinelGroup | Cluster) -> Deployment:
    deployment.module = deployment.module.replace("replicas 2", "replicas 1")
    deployment.replicas_per_shard = 1
    await deployment.start()

    return deployment


async def permit_sparing(deployment: Deployment) -> None:
    for server in deployment.servers:
        await server.ask("ACL", "SETUSER", OPERATOR, permissions("servers with `replicas 1`, in addition"))
        await server.ask("CONFIG", "REWRITE")


@pytest.mark.on_every_server
@pytest.mark.slow
@pytest.mark.parametrize("kind", [SentinelGroup, Cluster])
async def test_a_rolling_restart_with_one_replica_does_not_stop_locking(site: Site, kind: Kind) -> None:
    deployment = await with_one_replica(kind(site))
    await permit_sparing(deployment)

    async with under_load(deployment) as load:
        for server in await deployment.replicas() + await deployment.primaries():
            await restart(server, while_stopped=load.short_locks_go_on)

    for primary in await deployment.primaries():
        await primary.shows(lock_replicas_online=1, lock_failover_ready=1, lock_alone=0)


@pytest.mark.quick
@pytest.mark.on_every_server
async def test_the_only_replica_is_spared_only_with_the_permission(site: Site) -> None:
    group = await with_one_replica(SentinelGroup(site))
    primary, replica = group.servers

    hook = await replica.script("stop-hook.sh")
    assert (hook.status, "this is the only replica" in hook.output) == (1, True), hook
    assert "+lock.spare" in hook.output

    # With the drop-in, the manual's step runs the hook twice. The second run must not need to wait.
    await permit_sparing(group)
    for _ in range(2):
        hook = await replica.script("stop-hook.sh", REDISLOCK_WAIT="0")
        assert (hook.status, "this is the only replica" in hook.output) == (0, True), hook
        assert (await primary.info())["lock_alone"] == "1"

    async with beside_other_applications(group):
        await primary.stop()
        await replica.shows(master_link_status="down")
        assert (await replica.script("stop-hook.sh")).status == 0
        await primary.start()


async def test_the_hook_fails_if_no_replica_of_the_shard_takes_over(site: Site) -> None:
    cluster = await with_one_replica(Cluster(site))
    primary, _, replica, _ = cluster.servers
    await replica.ask("ACL", "SETUSER", OPERATOR, "-cluster")

    async with beside_other_applications(cluster):
        hook = await primary.script("stop-hook.sh")

    assert (hook.status, "no replica has taken over" in hook.output) == (1, True), hook
    assert await primary.is_primary()


@pytest.mark.on_every_server
async def test_the_removal_takes_the_permission_to_spare_away(site: Site) -> None:
    group = await with_one_replica(SentinelGroup(site))
    await permit_sparing(group)

    async with beside_other_applications(group):
        await follow_the_page(group, restarts_after=[])
        await unload(group)


@pytest.mark.thorough
@pytest.mark.on_every_server
async def test_the_doctor_takes_the_permission_to_spare_away(site: Site) -> None:
    cluster = await with_one_replica(Cluster(site))
    await permit_sparing(cluster)
    await follow_the_doctor(cluster)
