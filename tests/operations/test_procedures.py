"""The procedures of docs/operate.md, and what the two scripts do where a switch is not possible."""

import asyncio
import re
import shutil
from contextlib import closing

import pytest
from groups import (
    NEW_MODULE,
    NO_MODULE,
    OLD_MODULE,
    Cluster,
    Deployment,
    SentinelGroup,
    redis_commands,
    would_promote,
)
from load import beside_lock_users, under_load
from nodes import PASSWORD, Node, Site, succeeds, until
from other_application import beside_other_applications
from restarts import follows_its_primary
from sender import Sender

from kit.aio import read
from kit.paths import ROOT
from kit.resp import encode


async def restart_in_order(deployment: Deployment, order: list[Node], *, rewrites_files: bool) -> None:
    """A rolling restart. A StatefulSet writes the configuration file anew for each start."""
    for server in order:
        hook = await server.script("stop-hook.sh")
        assert hook.status == 0, hook
        assert not await server.is_primary()
        await has_the_usual_ping_period(server)

        await server.stop()
        if rewrites_files:
            await deployment.configure(server)
        await server.start()
        await server.becomes_ready()


async def has_the_usual_ping_period(server: Node) -> None:
    assert await server.ask("CONFIG", "GET", "repl-ping-replica-period") == ["repl-ping-replica-period", "10"]
    assert "-period 3600" not in server.file.read_text()


async def restart_replicas_first(deployment: Deployment) -> None:
    await deployment.satisfies_the_doctor()
    assert {finding["rule"] for finding in await deployment.findings(ttl="30s")} == {"failover-time"}

    async with under_load(deployment):
        order = await deployment.replicas() + await deployment.primaries()
        await restart_in_order(deployment, order, rewrites_files=False)

    await deployment.satisfies_the_doctor()


async def upgrade_primaries_first(deployment: Deployment) -> None:
    """A StatefulSet ignores roles. Its worst order always takes a primary next, if one is left."""
    deployment.module = NEW_MODULE
    remaining = list(deployment.servers)

    async with under_load(deployment):
        while remaining:
            primaries = [server for server in remaining if await server.is_primary()]
            server = (primaries or remaining)[0]
            remaining.remove(server)
            await restart_in_order(deployment, [server], rewrites_files=True)

    await deployment.satisfies_the_doctor()


@pytest.mark.on_every_server
async def test_sentinel_rolling_restart_over_tls(site: Site) -> None:
    await site.use_tls()
    group = SentinelGroup(site)
    await group.start()
    await restart_replicas_first(group)


@pytest.mark.thorough
async def test_sentinel_upgrade_in_the_order_of_a_statefulset(site: Site) -> None:
    group = SentinelGroup(site, OLD_MODULE)
    await group.start()
    await upgrade_primaries_first(group)


async def test_the_hook_lets_clients_retry_between_the_switch_and_the_stop(site: Site) -> None:
    """The stop refuses long leases again, so a client that the switch has held up must get its turn before that."""
    group = SentinelGroup(site)
    await group.start()
    primary, *replicas = group.servers

    # The hook waits through the client program. A client that backs off for a second retries within each such wait.
    ports = " ".join(str(replica.port) for replica in replicas)
    program = site.folder / "cli-with-a-retrying-client"
    program.write_text(f"""#!/bin/sh
        case " $* " in *" -i "[1-9]*)
            for port in {ports}; do
                REDISCLI_AUTH={PASSWORD} "{site.cli}" -p "$port" LOCK.ACQUIRE report anna 600000 >/dev/null
            done
        esac
        exec "{site.cli}" "$@"
    """)
    program.chmod(0o755)

    hook = await primary.script("stop-hook.sh", REDISLOCK_CLI=str(program))
    assert hook.status == 0, hook
    assert "not found" not in hook.output, "the hook needs more than sh and the client program"

    (promoted,) = await group.primaries()
    assert await promoted.ask("LOCK.INFO", "report"), "the client had no time to retry"


@pytest.mark.slow
async def test_sentinel_switches_in_quick_succession(site: Site) -> None:
    """Each switch goes back to a server that the Sentinels have just seen as a primary."""
    group = SentinelGroup(site)
    await group.start()
    first, second, third = group.servers
    await third.ask("CONFIG", "SET", "replica-priority", 0)
    await until("the Sentinel knows that", lambda: would_promote(group.sentinels[0], second))

    async with under_load(group):
        for primary in (first, second, first):
            hook = await primary.script("stop-hook.sh")
            assert hook.status == 0, hook
            assert not await primary.is_primary()


@pytest.mark.on_every_server
@pytest.mark.slow
async def test_cluster_rolling_restart(site: Site) -> None:
    cluster = Cluster(site)
    await cluster.start()
    await restart_replicas_first(cluster)


@pytest.mark.thorough
async def test_cluster_upgrade_in_the_order_of_a_statefulset(site: Site) -> None:
    cluster = Cluster(site, OLD_MODULE)
    await cluster.start()
    await upgrade_primaries_first(cluster)


@pytest.mark.on_every_server
async def test_a_plain_sentinel_failover_costs_no_renewed_lease_but_loses_releases(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()
    old = group.servers[0]
    _, token = await Sender(group, "report").send("LOCK.REENTER", "anna", 600_000, "HOLD", 1)

    # A plain failover loses other applications' writes, with or without the module.
    async with beside_lock_users(group, allows_quarantine=True) as load:
        # The old primary confirms grants until Sentinel repoints the other replica. That may take only a moment, so
        # the replica that is promoted lacks a grant for sure only if the other one does not hear of the switch.
        # It refuses Sentinel's transaction for good, since the CLIENT KILL in it could hit a connection of this test.
        promoted, other = group.servers[1:]
        await other.ask("CONFIG", "SET", "replica-priority", 0)
        await other.ask("ACL", "SETUSER", "default", "-exec")
        await until("the Sentinel knows that", lambda: would_promote(group.sentinels[0], promoted))
        await until("the failover begins", lambda: group.sentinels[0].ask("SENTINEL", "FAILOVER", "locks"))

        await promoted.shows(role="master")
        await until("the other replica confirms a grant", lambda: old.ask("LOCK.ACQUIRE", "lost", "owner", 1000))
        assert await old.ask("LOCK.RELEASE", "report", "anna") == 0
        await other.ask("REPLICAOF", "127.0.0.1", promoted.port)

        await promoted.shows(lock_quarantine_cause="full_sync")
        await load.holders_renew()

    assert int((await promoted.info())["lock_reclaims"]) > 0

    await promoted.ask("LOCK.QUARANTINE", "END")
    rival = Sender(group, "report")
    assert await rival.send("LOCK.ACQUIRE", "ben", 1000) is None

    breaking = ("--node-timeout", "30s", "break", "report", "--owner", "anna", "--fence", token)
    await succeeds(*group.tool(), *breaking, REDISCLI_AUTH=PASSWORD)
    assert await rival.send("LOCK.ACQUIRE", "ben", 1000)


@pytest.mark.thorough
@pytest.mark.only_on_valkey_9
async def test_a_coordinated_sentinel_failover_begins_no_quarantine(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()
    old = group.servers[0]
    [command] = redis_commands("setup", "Fail over on Valkey 9")

    async with under_load(group):
        await until("the failover begins", lambda: group.sentinels[0].ask(*command))
        await old.shows(role="slave", master_link_status="up")

        for server in group.servers:
            await server.shows(lock_failover_ready=1, lock_quarantine=0)


async def set_replicas(group: SentinelGroup, count: int) -> Node:
    """Changes the setting, which begins a quarantine. Returns the primary."""
    group.module = group.module.replace(f"replicas {5 - count}", f"replicas {count}")
    (primary,) = await group.primaries()

    for server in [*await group.replicas(), primary]:
        if group.site.server != "redis-6.2":
            await server.ask("CONFIG", "SET", "lock.replicas", count)
            await server.ask("CONFIG", "REWRITE")
            continue

        # The systemd drop-in runs the hook at each stop, and ignores its result.
        await server.script("stop-hook.sh", REDISLOCK_WAIT="20")
        await server.stop()
        server.edit(r"replicas \d", f"replicas {count}")
        await server.start()
        await follows_its_primary(server)

    for sentinel in group.sentinels:
        await sentinel.ask("SENTINEL", "SET", "locks", "parallel-syncs", count)

    (primary,) = await group.primaries()
    await primary.shows(lock_majority=1)

    # On Redis 6.2, the hook has promoted a replica, and the old primary has had a full sync from it.
    causes = ("promotion", "full_sync") if group.site.server == "redis-6.2" else ("start",)
    assert (await primary.info())["lock_quarantine_cause"] in causes

    return primary


async def reset_sentinels(group: SentinelGroup) -> None:
    """Makes the Sentinels forget a replica that has just stopped, after the wait that the page prints."""
    page = (ROOT / "docs/operate.md").read_text()
    [seconds] = re.findall(r"Wait (\d+) seconds, and then send `SENTINEL RESET locks`", page)
    await asyncio.sleep(int(seconds))

    for sentinel in group.sentinels:
        await sentinel.ask("SENTINEL", "RESET", "locks")


@pytest.mark.on_every_server
async def test_more_and_fewer_replicas(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()

    async with under_load(group, allows_quarantine=True) as load:
        primary = await set_replicas(group, 3)
        third = await group.add_server()
        await third.becomes_ready()
        await load.holders_renew()

        await primary.ask("LOCK.QUARANTINE", "END")
        await load.short_locks_go_on()

        await third.stop()
        group.servers.remove(third)
        await reset_sentinels(group)
        primary = await set_replicas(group, 2)

    await primary.ask("LOCK.QUARANTINE", "END")
    await group.satisfies_the_doctor()


@pytest.mark.on_every_server
async def test_adding_and_removing_a_shard(site: Site) -> None:
    cluster = Cluster(site)
    await cluster.start()
    member = cluster.servers[0]
    member_id = await member.ask("CLUSTER", "MYID")

    async def move_one_slot(source_id: str, target_id: str) -> None:
        """The source gives away its lowest slot. That is 0, in which the load has locks."""
        ends = ("--cluster-from", source_id, "--cluster-to", target_id)
        await cluster.manage("reshard", member.address, *ends, "--cluster-slots", 1, "--cluster-yes")
        await cluster.agrees()

    async with under_load(cluster) as load:
        shard = await cluster.add_shard()
        primary = shard[0]
        primary_id = await primary.ask("CLUSTER", "MYID")

        await move_one_slot(member_id, primary_id)
        assert int((await primary.info())["lock_held"]) > 0
        await load.short_locks_go_on()

        await move_one_slot(primary_id, member_id)
        assert await primary.is_primary(), "the empty shard follows the receiver"
        await load.short_locks_go_on()

        for server in reversed(shard):
            await cluster.manage("del-node", member.address, await server.ask("CLUSTER", "MYID"))
            await server.stop()
            cluster.servers.remove(server)

    await cluster.satisfies_the_doctor()


@pytest.mark.quick
async def test_tools_that_attach_as_a_replica(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()
    primary, replica, _ = group.servers

    async with under_load(group):
        for server in (replica, primary):
            dump = site.folder / f"{server.port}.rdb"
            await succeeds(site.cli, "-p", server.port, "--rdb", dump, REDISCLI_AUTH=PASSWORD)
            assert b"long0" in dump.read_bytes()

    async def attach_with_a_port(server: Node) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await server.connect()
        writer.write(encode("REPLCONF", "listening-port", Node(site).port))
        await read(reader)

        writer.write(encode("PSYNC", "?", -1))
        return reader, writer

    reader, writer = await attach_with_a_port(replica)
    with closing(writer):
        assert b"FULLRESYNC" not in await reader.read()

    _, writer = await attach_with_a_port(primary)
    with closing(writer):
        await primary.shows(lock_replicas_online=3, lock_majority=0)
    await primary.shows(lock_replicas_online=2, lock_majority=1)


async def stays_an_unpaused_primary(server: Node) -> None:
    """Checks what a failed hook leaves behind. A paused write would be a blocked client."""
    reader, writer = await server.connect()
    with closing(writer):
        writer.write(encode("CLIENT", "SETNAME", "writer"))
        await read(reader)
        writer.write(encode("SET", "written", 1))

        async def has_arrived() -> bool:
            clients = (await server.ask("CLIENT", "LIST")).splitlines()
            return any("name=writer " in client and "cmd=set " in client for client in clients)

        await until("the write has arrived", has_arrived)
        assert await server.ask("GET", "written") == "1", "writes are still paused"

    await server.ask("DEL", "written")
    await has_the_usual_ping_period(server)


async def test_a_hook_that_cannot_switch_leaves_the_primary_as_it_was(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()
    primary = group.servers[0]

    for environment, complaint in [
        ({"REDISCLI_AUTH": "wrong"}, "does not answer INFO"),
        ({"REDISLOCK_SENTINELS": ""}, "REDISLOCK_SENTINELS is not set"),
        ({"REDISLOCK_SENTINEL_AUTH": "wrong", "REDISLOCK_WAIT": "0"}, "no Sentinel answers"),
        ({"REDISLOCK_WAIT": "1m"}, "must be a number"),
    ]:
        hook = await primary.script("stop-hook.sh", **environment)
        assert (hook.status, complaint in hook.output) == (1, True), hook
        await stays_an_unpaused_primary(primary)

    # The Sentinel accepts the failover, and its order to the replica fails. Meanwhile the file is rewritten.
    await group.sentinels[0].ask("SENTINEL", "SET", "locks", "rename-command", "SLAVEOF", "UNKNOWN")
    await group.sentinels[0].ask("SENTINEL", "SET", "locks", "rename-command", "REPLICAOF", "UNKNOWN")

    async def stores_the_long_period() -> bool:
        await primary.ask("CONFIG", "REWRITE")
        return "-period 3600" in primary.file.read_text()

    hook, _ = await asyncio.gather(primary.script("stop-hook.sh"), until("the pause begins", stores_the_long_period))
    assert (hook.status, "has promoted no replica" in hook.output) == (1, True), hook
    await stays_an_unpaused_primary(primary)


async def test_the_hook_tells_a_disabled_config_from_a_missing_permission(site: Site) -> None:
    group = SentinelGroup(site, NO_MODULE)
    await group.start()
    primary = group.servers[0]
    login = {"REDISLOCK_USER": "", "REDISCLI_AUTH": PASSWORD}

    await primary.ask("ACL", "SETUSER", "default", "-config")
    hook = await primary.script("stop-hook.sh", **login)
    assert (hook.status, "ACL permissions" in hook.output) == (1, True), hook

    async with beside_other_applications(group):
        await primary.stop()
        primary.edit("requirepass ", 'rename-command CONFIG ""\nrequirepass ')
        await primary.start()
        await until("the replicas are back", lambda: has_online_replicas(primary, 2))

        hook = await primary.script("stop-hook.sh", **login)
        assert (hook.status, "rename-command" in hook.output, "ACL" in hook.output) == (1, True, False), hook
        assert "See docs/repair.md" in hook.output
        assert "`CONFIG is disabled or renamed`" in (ROOT / "docs/repair.md").read_text()

        # The page says to delete the line.
        await primary.stop()
        primary.edit("rename-command .*", "")
        await primary.start()
        await until("the replicas are back", lambda: has_online_replicas(primary, 2))

        hook = await primary.script("stop-hook.sh", **login)
        assert hook.status == 0, hook


async def has_online_replicas(primary: Node, count: int) -> bool:
    replication: str = await primary.ask("INFO", "replication")
    return replication.count("state=online") == count


@pytest.mark.quick
async def test_the_scripts_hold_a_rolling_restart_back_while_a_server_is_missing(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()
    primary, first, second = group.servers

    async def is_not_ready(server: Node, reason: str, **environment: str) -> None:
        probe = await server.script("ready-probe.sh", **environment)
        assert (probe.status, reason in probe.output) == (1, True), probe

    # Where `timeout` exists, the hook uses it.
    (site.path / "timeout").symlink_to(shutil.which("timeout") or "")
    assert (await second.script("stop-hook.sh")).status == 0

    async with beside_other_applications(group):
        await first.stop()
        await is_not_ready(first, "does not answer")
        await primary.shows(lock_replicas_online=1)
        hook = await second.script("stop-hook.sh", REDISLOCK_WAIT="1")
        assert (hook.status, "another replica is missing" in hook.output) == (1, True), hook

        await second.stop()
        await primary.shows(lock_replicas_online=0)
        await is_not_ready(primary, "no majority")

        first.edit("masterauth .*", "masterauth wrong")
        await first.start()
        await is_not_ready(first, "does not follow its primary")
        assert (await first.script("stop-hook.sh")).status == 0

        second.edit(r"replicas 2", "replicas 3")
        await second.start()
        await second.shows(master_link_status="up")
        await is_not_ready(second, "could not take over")

        await second.stop()
        second.edit(r"replicas 3", "replicas 0")
        await second.start()
        await second.shows(master_link_status="up", lock_settings_differ=1)
        await is_not_ready(second, "lacks the setting replicas")

    plain = Node(site)
    plain.configure(f"requirepass {PASSWORD}")
    await plain.start()
    await is_not_ready(plain, "module is not loaded", REDISLOCK_USER="", REDISCLI_AUTH=PASSWORD)
