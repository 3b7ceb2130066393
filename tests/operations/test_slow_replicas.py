"""The stop hook on a primary whose replicas lag, save their data, or load a full sync."""

import shutil
from functools import partial

import pytest
from faulty_cli import faulty_cli
from groups import NO_MODULE, Cluster, Deployment, SentinelGroup
from nodes import Node, Outcome, Site, until
from other_application import beside_other_applications
from slow_replicas import GroupWithSlowLinks

from kit.writes import missing

PREFERRED = 10
AVOIDED = 1000
FAR_BEHIND = 60
"""A lag in seconds that outlasts a switch, also on a busy machine."""
MICROSECONDS = 1_000_000
FEW_WRITES = 100
"""Four seconds of writes, and room for a busy machine. A hook that waits for saving replicas takes 200."""


async def start(deployment: SentinelGroup | Cluster, replicas: int = 2) -> None:
    """Starts the servers, and gives the hook `timeout`, without which it waits for each silent server."""
    (deployment.site.path / "timeout").symlink_to(shutil.which("timeout") or "")

    deployment.module = deployment.module.replace("replicas 2", f"replicas {replicas}")
    deployment.replicas_per_shard = replicas
    await deployment.start()


async def run_hook(deployment: Deployment) -> Outcome:
    """Runs the hook on the first primary."""
    return await deployment.servers[0].script("stop-hook.sh")


@pytest.mark.on_every_server
@pytest.mark.parametrize(("lag", "replicas"), [(8, 2), pytest.param(15, 1, marks=pytest.mark.thorough)])
async def test_the_hook_does_not_switch_while_all_replicas_lag(site: Site, lag: int, replicas: int) -> None:
    group = GroupWithSlowLinks(site)
    await start(group, replicas)
    primary = group.servers[0]

    async with beside_other_applications(group) as (application,):
        group.delay_all(lag)
        hook = await run_hook(group)

        assert (hook.status, "all replicas lag" in hook.output) == (1, True), hook
        assert "pausing writes" not in hook.output
        assert await group.primaries() == [primary]

        # Redis 6.2 does not wait for its replicas when it stops, with or without the hook.
        if not await primary.ask("CONFIG", "GET", "shutdown-timeout"):
            return

        # The default of 10 s would leave a busy machine too little room.
        await primary.ask("CONFIG", "SET", "shutdown-timeout", 2 * lag)
        await primary.stop()

        for replica in group.servers[1:]:
            assert missing(application.numbers(), await replica.ask("SMEMBERS", application.key)) == []

        await primary.start()


@pytest.mark.on_every_server
async def test_the_hook_fails_if_a_lagging_replica_is_promoted(site: Site) -> None:
    group = GroupWithSlowLinks(site, first_priority=PREFERRED)
    await start(group)
    primary, lagging, _ = group.servers

    group.links[0].lag = FAR_BEHIND
    await primary.ask("SET", "customer", 1)
    hook = await run_hook(group)

    assert (hook.status, "writes may be lost" in hook.output) == (1, True), hook
    assert await lagging.ask("GET", "customer") is None
    assert await group.primaries() == [lagging]


@pytest.mark.thorough
@pytest.mark.parametrize(("lag", "status"), [(0, 0), (FAR_BEHIND, 1)])
async def test_a_new_primary_that_hides_its_offset_is_trusted_if_none_lagged(site: Site, lag: int, status: int) -> None:
    group = GroupWithSlowLinks(site, first_priority=PREFERRED)
    await start(group)
    primary, promoted, _ = group.servers
    cli = faulty_cli(site, f'*" {promoted.port} INFO replication "*) exit 1 ;;')

    group.links[0].lag = lag
    await primary.ask("SET", "customer", 1)
    hook = await primary.script("stop-hook.sh", REDISLOCK_CLI=cli)

    assert (hook.status, "writes may be lost" in hook.output) == (status, status == 1), hook
    assert await group.primaries() == [promoted]


@pytest.mark.on_every_server
async def test_the_hook_switches_if_the_lagging_replica_is_not_promoted(site: Site) -> None:
    group = GroupWithSlowLinks(site, first_priority=AVOIDED)
    await start(group)
    _, _, current = group.servers

    async with beside_other_applications(group):
        group.links[0].lag = FAR_BEHIND
        hook = await run_hook(group)

    assert (hook.status, "has not caught up" in hook.output) == (0, True), hook
    assert await group.primaries() == [current]


@pytest.mark.quick
@pytest.mark.on_every_server
async def test_the_hook_switches_with_a_lag_of_one_second(site: Site) -> None:
    group = GroupWithSlowLinks(site)
    await start(group)

    async with beside_other_applications(group):
        group.delay_all(1)
        hook = await run_hook(group)

    assert (hook.status, "has taken over" in hook.output) == (0, True), hook


@pytest.mark.thorough
@pytest.mark.on_every_server
async def test_no_lagging_replica_takes_over_in_a_cluster(site: Site) -> None:
    cluster = Cluster(site)
    await start(cluster)
    replicas = cluster.servers[2:4]

    async with beside_other_applications(cluster):
        # A paused replica does not apply its primary's stream.
        for replica in replicas:
            await replica.ask("CLIENT", "PAUSE", 600_000, "WRITE")

        hook = await run_hook(cluster)
        assert (hook.status, "still the primary" in hook.output) == (1, True), hook

        for replica in replicas:
            await replica.ask("CLIENT", "UNPAUSE")

        hook = await run_hook(cluster)
        assert hook.status == 0, hook


async def begin_slow_shutdown(primary: Node, replicas: list[Node]) -> None:
    """Sends SIGTERM. Each replica then saves for at least 20 s, in which it stays connected, and reads nothing."""

    async def have_all_acknowledged() -> bool:
        _, _, connected = await primary.ask("ROLE")
        return all(int(offset) > 0 for _, _, offset in connected)

    await until("the replicas are past their first sync", have_all_acknowledged)

    for replica in replicas:
        # A server that is writing its first append-only file ignores the signal.
        await replica.shows(aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)
        await until("the replica has a key", partial(replica.ask, "DBSIZE"))
        await replica.ask("CONFIG", "SET", "rdb-key-save-delay", 20 * MICROSECONDS)

    for replica in replicas:
        replica.server.process.terminate()


@pytest.mark.quick
@pytest.mark.on_every_server
@pytest.mark.parametrize(("saving", "stopped"), [(1, 1), (2, 0), pytest.param(1, 0, marks=pytest.mark.thorough)])
async def test_a_primary_does_not_wait_for_replicas_that_save(site: Site, saving: int, stopped: int) -> None:
    """If a replica has stopped, the hook is waiting for it. Otherwise the group looks complete, and ready to switch."""
    group = SentinelGroup(site)
    await start(group, replicas=saving + stopped)
    primary, *replicas = group.servers

    async with beside_other_applications(group) as (application,):
        for replica in replicas[saving:]:
            await replica.stop()

        await begin_slow_shutdown(primary, replicas[:saving])
        replicated = len(application.acknowledged)

        hook = await run_hook(group)
        unreplicated = len(application.acknowledged) - replicated

    print(f"the primary took {unreplicated} writes that no replica has")
    assert unreplicated <= FEW_WRITES, hook
    assert (hook.status, "have been silent" in hook.output) == (1, True), hook


@pytest.mark.thorough
async def test_silent_replicas_are_not_taken_for_none(site: Site) -> None:
    """Without the setting `replicas`, the hook succeeds on a primary that has no replicas."""
    group = SentinelGroup(site, NO_MODULE)
    await start(group)
    primary, *replicas = group.servers

    async with beside_other_applications(group):
        await begin_slow_shutdown(primary, replicas)
        hook = await run_hook(group)
        assert (hook.status, "have been silent" in hook.output) == (1, True), hook

        for replica in replicas:
            replica.server.kill()
        await primary.shows(connected_slaves=0)

        hook = await run_hook(group)
        assert (hook.status, "nothing to switch" in hook.output) == (0, True), hook


async def restart_empty_and_slow(replica: Node) -> None:
    replica.server.kill()

    for path in replica.server.folder.glob("**/*"):
        if path.suffix in (".rdb", ".aof", ".manifest"):
            path.unlink()

    replica.edit(r"\Z", f"key-load-delay {MICROSECONDS}\n")
    await replica.start()


@pytest.mark.on_every_server
async def test_a_primary_waits_for_replicas_that_load_a_full_sync(site: Site) -> None:
    """They are as quiet as replicas that save: their `lag` grows, and they answer no request."""
    group = SentinelGroup(site)
    await start(group)
    primary, *replicas = group.servers

    # Loading takes a second for each key.
    for number in range(8):
        await primary.ask("SET", f"customer:{number}", number)

    async with beside_other_applications(group):
        for replica in replicas:
            await restart_empty_and_slow(replica)
        await primary.shows(connected_slaves=2)

        hook = await run_hook(group)

    assert (hook.status, "has taken over" in hook.output) == (0, True), hook
