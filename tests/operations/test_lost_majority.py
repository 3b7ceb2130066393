"""The steps of docs/repair.md for a group that has lost two of its three machines."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass

import pytest
from groups import Cluster, Deployment, SentinelGroup, key_in, redis_commands
from load import LOCK, TTL, answer_to, begins_a_quarantine
from machines import machines_of
from nodes import PASSWORD, Node, Site, until
from other_application import OtherApplication, beside_other_applications, pause_until_replicated

from kit.resp import ServerError

NEWER_KEY = key_in(0, "newer")
KINDS = [SentinelGroup, pytest.param(Cluster, marks=pytest.mark.thorough)]


async def lose_all_but_a_lagging_replica(group: SentinelGroup, application: OtherApplication) -> Node:
    """Loses the machines of both servers that know of Anna's lock. Returns the survivor."""
    primary, replica, survivor = group.servers

    # As the manual says, the writes that the survivor has not received are lost. All earlier ones must stay.
    await pause_until_replicated(primary, survivor)
    replicated = application.numbers()

    await survivor.ask("CONFIG", "SET", "masterauth", "wrong")
    await survivor.ask("CLIENT", "KILL", "TYPE", "master")
    await primary.ask("CLIENT", "UNPAUSE")
    assert await answer_to("anna", primary) == "granted"

    crash_machine(group, primary)
    crash_machine(group, replica)
    await survivor.ask("CONFIG", "SET", "masterauth", PASSWORD)
    application.acknowledged = {number: application.acknowledged[number] for number in replicated}

    return survivor


async def promote_a_lagging_survivor(group: SentinelGroup, application: OtherApplication) -> Node:
    """After that loss, takes the first steps of the rebuild."""
    survivor = await lose_all_but_a_lagging_replica(group, application)

    await group.sentinels[-1].stop()
    group.servers = [survivor]
    group.sentinels = []

    await survivor.ask("REPLICAOF", "NO", "ONE")
    await survivor.ask("CONFIG", "REWRITE")
    assert await survivor.ask("LOCK.INFO", LOCK) is None
    assert await answer_to("ben", survivor) == "NOREPLICAS"

    return survivor


async def grants_only_after_a_quarantine(server: Node) -> None:
    async def grants() -> bool:
        return await answer_to("ben", server) == "granted"

    await begins_a_quarantine(server)
    await until("the quarantine ends", grants)


@pytest.mark.on_every_server
async def test_a_survivor_with_new_replicas_waits_for_the_lost_leases(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()

    async with beside_other_applications(group) as [application]:
        survivor = await promote_a_lagging_survivor(group, application)

        await group.start_sentinels()
        await group.add_server()
        await grants_only_after_a_quarantine(survivor)

        await group.add_server()
        await group.satisfies_the_doctor()


@pytest.mark.on_every_server
async def test_a_survivor_that_goes_on_alone_waits_for_the_lost_leases_and_not_for_its_primary(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()
    *_, machine = await machines_of(group)

    async with beside_other_applications(group) as [application]:
        survivor = await lose_all_but_a_lagging_replica(group, application)
        assert "up to 90 s late" in (await machine.choose_role()).output

        await machine.follow("Leave Sentinel")
        await machine.follow("Make the survivor a primary")
        assert await survivor.ask("LOCK.INFO", LOCK) is None
        assert await answer_to("ben", survivor) == "NOREPLICAS"

        group.servers = [survivor]
        group.sentinels = []

        if site.server == "redis-6.2":
            await survivor.stop()
            survivor.edit(" replicas 2", "")
            await asyncio.sleep(TTL / 1000)
            await survivor.start()
            assert await answer_to("ben", survivor) == "granted"
        else:
            await machine.follow("Go on with one server")
            await grants_only_after_a_quarantine(survivor)

        await survivor.stop()
        assert await machine.boot() == "", "the server still starts through start-wait.sh"
        assert not machine.is_sentinel_running()
        assert await answer_to("carl", survivor) == "refused"


@dataclass
class Loss:
    """The servers of a group or shard, after first a replica and then the primary has failed."""

    outdated: Node
    old_primary: Node
    survivor: Node


async def lose_a_replica_and_later_the_primary(deployment: Deployment) -> Loss:
    """Between the two failures, a key is written and Anna gets the lock. Each Sentinel fails with its server."""
    primary = await deployment.primary_of(LOCK)
    replicas = await deployment.replicas()
    outdated, survivor = [node for node in replicas if (await node.info())["master_port"] == str(primary.port)]

    crash_machine(deployment, outdated)
    await primary.ask("SET", NEWER_KEY, "value")

    # The survivor has acknowledged this grant, so it has the key, too.
    async def is_granted() -> bool:
        return await answer_to("anna", primary) in ("granted", "HELD")

    await until("Anna has the lock", is_granted)
    await pause_until_replicated(primary, survivor)
    crash_machine(deployment, primary)

    return Loss(outdated, primary, survivor)


def machine_of(deployment: Deployment, server: Node) -> list[Node]:
    """The server, and its Sentinel if it has one."""
    if isinstance(deployment, SentinelGroup):
        return [server, deployment.sentinels[deployment.servers.index(server)]]
    return [server]


def crash_machine(deployment: Deployment, server: Node) -> None:
    for node in machine_of(deployment, server):
        node.server.kill()


async def start_machine(deployment: Deployment, server: Node) -> None:
    for node in machine_of(deployment, server):
        await node.start()


async def promote_the_survivor(deployment: Deployment, survivor: Node) -> None:
    if isinstance(deployment, SentinelGroup):
        _, receiver = machine_of(deployment, survivor)
        [command] = redis_commands("repair", "Promote the survivor under Sentinel")

        # Sentinel waits this long before it repoints a replica that returns. The tests' usual value is 3 minutes.
        await receiver.ask("SENTINEL", "SET", "locks", "failover-timeout", 10_000)
    else:
        receiver = survivor
        [command] = redis_commands("repair", "Promote the survivor in a cluster")

    async def is_promoted() -> bool:
        if await survivor.is_primary():
            return True

        await receiver.ask(*command)
        return False

    # On a busy machine, the promotion can take longer than Sentinel waits.
    await until("the survivor is the primary", is_promoted, pause=2)


async def has_lost_nothing(primary: Node, replica: Node) -> None:
    """Checks that these two servers make a majority that has the newer key, and grants again after a quarantine."""
    await replica.shows(master_port=primary.port, master_link_status="up")
    await primary.shows(lock_majority=1)
    await until("the newer key can be read", lambda: primary.ask("EXISTS", NEWER_KEY))
    assert await answer_to("ben", primary) == "QUARANTINE"

    await primary.ask("LOCK.QUARANTINE", "END")
    assert await primary.ask("LOCK.ACQUIRE", key_in(0, "other"), "ben", TTL)


@pytest.mark.on_every_server
@pytest.mark.parametrize("kind", KINDS)
async def test_the_old_primary_returns_first(site: Site, kind: type[SentinelGroup | Cluster]) -> None:
    deployment = kind(site)
    await deployment.start()

    async with beside_other_applications(deployment):
        loss = await lose_a_replica_and_later_the_primary(deployment)

        await start_machine(deployment, loss.old_primary)
        await loss.survivor.becomes_ready()
        await start_machine(deployment, loss.outdated)

        await has_lost_nothing(loss.old_primary, loss.outdated)


@pytest.mark.on_every_server
@pytest.mark.parametrize("kind", KINDS)
async def test_the_survivor_is_promoted_before_an_outdated_replica_returns(
    site: Site, kind: type[SentinelGroup | Cluster]
) -> None:
    deployment = kind(site)
    await deployment.start()

    async with beside_other_applications(deployment):
        loss = await lose_a_replica_and_later_the_primary(deployment)

        await promote_the_survivor(deployment, loss.survivor)
        await start_machine(deployment, loss.outdated)

        await has_lost_nothing(loss.survivor, loss.outdated)


@pytest.mark.thorough
@pytest.mark.on_every_server
async def test_a_shard_is_rebuilt_around_its_survivor(site: Site) -> None:
    cluster = Cluster(site)
    await cluster.start()
    ids = {server: await server.ask("CLUSTER", "MYID") for server in cluster.servers}

    async with beside_other_applications(cluster):
        loss = await lose_a_replica_and_later_the_primary(cluster)

        await promote_the_survivor(cluster, loss.survivor)
        cluster.servers.remove(loss.outdated)
        cluster.servers.remove(loss.old_primary)

        # From Redis 7.2 on, a node may have heard from another one that it should forget them.
        for server in cluster.servers:
            for lost in (loss.outdated, loss.old_primary):
                with suppress(ServerError):
                    await server.ask("CLUSTER", "FORGET", ids[lost])
        await cluster.agrees()

        as_replica = ("--cluster-slave", "--cluster-master-id", ids[loss.survivor])
        for _ in range(2):
            replica = await cluster.add_server()
            await cluster.manage("add-node", replica.address, loss.survivor.address, *as_replica)
            await cluster.agrees()

        await has_lost_nothing(loss.survivor, replica)
        await cluster.satisfies_the_doctor()
