"""The removal of the module from each kind of deployment, and from a backup."""

import re
import shlex
from contextlib import suppress

import pytest
from groups import Cluster, SentinelGroup, SingleServer
from nodes import IS_THOROUGH, PASSWORD, Node, Site, succeeds
from other_application import beside_other_applications
from removal import PAGE, STEPS, follow_the_doctor, follow_the_page, unload

from kit.paths import MODULE, server_program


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

    *_, script = re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)
    script = script.replace("/usr/lib/redis/modules/libredislock.so", shlex.quote(str(MODULE)))
    script = script.replace("redis-server", shlex.quote(str(server_program(site.server))))
    await succeeds("timeout", 300, "sh", "-c", f'cd "$0"\n{script}\nwait', node.server.folder)

    await node.start()
    assert await node.ask("KEYS", "*") == ["customer"]
