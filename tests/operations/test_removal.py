"""The removal of the module from each kind of deployment, and from a backup."""

from contextlib import suppress

import pytest
from groups import Cluster, SentinelGroup, SingleServer
from machines import run_block
from nodes import IS_THOROUGH, PASSWORD, Node, Site
from other_application import beside_other_applications
from removal import STEPS, follow_the_doctor, follow_the_page, unload

from kit.paths import MODULE


async def one_server(site: Site) -> SingleServer:
    single = SingleServer(site, f"{MODULE} quarantine yes quarantine-time 1000")
    await single.add_server()
    return single


@pytest.mark.on_every_server
async def test_removal_from_a_sentinel_group_with_restarts(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()

    async with beside_other_applications(group):
        await follow_the_page(group, restarts_after=STEPS if IS_THOROUGH else [4])
        await unload(group)


@pytest.mark.on_every_server
async def test_removal_from_one_server_with_a_restart_after_any_step(site: Site) -> None:
    for number in STEPS:
        single = await one_server(site)

        async with beside_other_applications(single):
            await follow_the_page(single, restarts_after=[number])
            await unload(single)


@pytest.mark.on_every_server
@pytest.mark.quick
async def test_removal_without_persistence(site: Site) -> None:
    for restarts_after in ([], STEPS):
        single = await one_server(site)
        (server,) = single.servers
        await server.ask("CONFIG", "SET", "save", "")
        await server.ask("CONFIG", "SET", "appendonly", "no")
        await server.ask("SET", "session", 1)

        await follow_the_page(single, restarts_after)
        await server.ask("DEL", "session")
        await unload(single)

        assert await server.ask("KEYS", "*") == []


@pytest.mark.on_every_server
@pytest.mark.quick
async def test_removal_from_one_server(site: Site) -> None:
    await follow_the_doctor(await one_server(site))


@pytest.mark.thorough
@pytest.mark.on_every_server
async def test_removal_from_a_sentinel_group(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()
    await follow_the_doctor(group)


@pytest.mark.on_every_server
@pytest.mark.slow
async def test_removal_from_a_cluster(site: Site) -> None:
    cluster = Cluster(site)
    await cluster.start()
    await follow_the_doctor(cluster)


@pytest.mark.on_every_server
@pytest.mark.quick
async def test_removal_from_an_old_backup(site: Site) -> None:
    node = Node(site)
    node.configure(f"requirepass {PASSWORD}\nloadmodule {MODULE}")
    await node.start()

    await node.ask("SET", "customer", 1)
    await node.ask("LOCK.MACQUIRE", 2, "here", "moved", "anna", 3_600_000)
    await node.ask("MOVE", "moved", 3)
    await node.stop()

    node.configure(f"requirepass {PASSWORD}")
    with suppress(ChildProcessError):
        await node.start()
    assert "AUX module data I can't load" in node.server.log()

    backup = node.server.folder / "dump.rdb"
    whole = backup.read_bytes()

    backup.unlink()
    missing = await run_block(node, "operate", "Make a backup plain")
    assert missing.status != 0, missing
    assert not backup.exists()

    backup.write_bytes(whole[:-20])
    damaged = await run_block(node, "operate", "Make a backup plain")
    assert damaged.status == 1, damaged

    backup.write_bytes(whole)
    intact = await run_block(node, "operate", "Make a backup plain")
    assert intact.status == 0, intact

    await node.start()
    assert await node.ask("KEYS", "*") == ["customer"]
