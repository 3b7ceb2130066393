"""The procedures of the changelog and docs/maintenance.md for a group or shard that has only one replica."""

import os

import pytest
from groups import CHANGELOG, Cluster, Deployment, SentinelGroup, permissions
from load import under_load
from machines import run_block
from nodes import OPERATOR, Node, Outcome, Site, run
from other_application import beside_other_applications
from removal import follow_the_doctor, follow_the_page, unload
from restarts import restart

from kit.paths import MODULE, ROOT, released_module

STOPPED = "systemctl was called: stop redis-server"
RELEASED_STEP = """
said=$(/usr/share/redislock/stop-hook.sh 2>&1)
echo "$said"
echo "$said" | grep -q "this is the only replica" && redis-cli ROLE | head -n 1 | grep -qx slave &&
    systemctl stop redis-server
"""
"""How the manual of 0.8.0 stops the only replica. Users have copied it."""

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


async def try_to_stop(server: Node) -> Outcome:
    """Runs `RELEASED_STEP`. In place of a stop, it prints `STOPPED`."""
    stand_ins = f"""
        systemctl() {{ echo "systemctl was called: $*"; }}
        redis_cli() {{ "{server.site.cli}" -p {server.port} --user {OPERATOR} "$@"; }}
    """
    commands = RELEASED_STEP.replace("/usr/share/redislock", str(ROOT / "packaging")).replace("redis-cli", "redis_cli")

    environment = server.script_environment()
    environment["PATH"] += f":{os.environ['PATH']}"
    return await run("sh", "-c", stand_ins + commands, **environment)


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


@pytest.mark.thorough
@pytest.mark.on_every_server
@pytest.mark.parametrize("is_permitted", [True, False])
async def test_the_released_step_still_stops_the_only_replica(site: Site, is_permitted: bool) -> None:
    cluster = await with_one_replica(Cluster(site))
    primary, _, replica, _ = cluster.servers
    if is_permitted:
        await permit_sparing(cluster)

    # The hook also exits with 1 if no replica takes over. That primary must not be stopped.
    await replica.ask("ACL", "SETUSER", OPERATOR, "-cluster")
    refused = await try_to_stop(primary)
    assert ("no replica has taken over" in refused.output, STOPPED in refused.output) == (True, False), refused
    await replica.ask("ACL", "SETUSER", OPERATOR, "+cluster")

    async with under_load(cluster, allows_quarantine=not is_permitted) as load:
        for server, other in ((replica, primary), (primary, replica)):
            outcome = await try_to_stop(server)
            assert STOPPED in outcome.output, outcome
            assert not await server.is_primary()

            await server.stop()
            await server.start()
            await server.becomes_ready()

            if not is_permitted:
                await other.shows(lock_majority=1, lock_quarantine_cause="full_sync")
                await other.ask("LOCK.QUARANTINE", "END")
            await load.holders_renew()


@pytest.mark.quick
@pytest.mark.on_every_server
async def test_the_only_replica_is_spared_only_with_the_permission(site: Site) -> None:
    group = await with_one_replica(SentinelGroup(site))
    primary, replica = group.servers

    hook = await replica.script("stop-hook.sh")
    assert (hook.status, "this is the only replica" in hook.output) == (1, True), hook
    assert "+lock.spare" in hook.output
    assert STOPPED in (await run_block(replica, CHANGELOG, "Stop the only replica")).output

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


@pytest.mark.thorough
@pytest.mark.on_every_server
async def test_the_hook_names_a_primary_that_is_too_old_to_spare_its_replica(site: Site) -> None:
    old_module = str(released_module("0.8.0"))
    group = await with_one_replica(SentinelGroup(site, f"{old_module} replicas 1 quarantine-time 30000"))
    primary, replica = group.servers

    hook = await replica.script("stop-hook.sh")
    assert (hook.status, "this is the only replica" in hook.output) == (1, True), hook
    assert "needs version 0.9.0" in hook.output

    async with beside_other_applications(group):
        assert STOPPED in (await run_block(replica, CHANGELOG, "Stop the only replica")).output
        await replica.stop()
        replica.edit(old_module, str(MODULE))
        await replica.start()
        await replica.ask("ACL", "SETUSER", OPERATOR, "+lock.spare")
        await group.end_first_quarantine(group.servers)

        # The upgraded server takes over, and spares the old one.
        await restart(primary)
        assert (await replica.info())["lock_quarantine"] == "0"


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
