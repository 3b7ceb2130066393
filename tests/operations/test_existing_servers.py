"""The steps for existing servers in docs/setup.md, on servers that have data and another application."""

import asyncio
import re
import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from groups import NO_MODULE, Cluster, Deployment, SentinelGroup, SingleServer, key_in, would_promote
from nodes import PASSWORD, Node, Site, run, until
from other_application import beside_other_applications, pause_until_replicated
from removal import follow_the_page, unload
from restarts import follows_its_primary, module_line, ready_without_module, restart, restart_all
from sender import Sender

from kit.paths import MODULE, ROOT

PAGE = (ROOT / "docs/setup.md").read_text()
OLD_SERVERS = ("redis-6.2", "redis-7.0")
OLD_KEYS = 20
"""How many keys each shard has before the first step."""


def block(title: str) -> str:
    """The block of the page that begins with this comment."""
    found = re.search(f"```\\w+\n# {re.escape(title)}\n(.*?)```", PAGE, re.DOTALL)
    assert found, f"the page has no block '{title}'"
    return found[1].strip().replace("/usr/lib/redis/modules/libredislock.so", str(MODULE))


async def send(server: Node, title: str) -> None:
    """Runs a block of `redis-cli` commands against this server."""
    for line in block(title).splitlines():
        program, *command = shlex.split(line)
        assert program == "redis-cli"

        outcome = await run(server.site.cli, "-p", server.port, *command, REDISCLI_AUTH=PASSWORD)
        assert outcome.output == "OK\n", f"{line}: {outcome}"


async def has_module(server: Node) -> bool:
    return "lock_held" in await server.info()


@asynccontextmanager
async def keeping_all_data(deployment: Deployment) -> AsyncIterator[None]:
    """Fails if a key from before the block, or a write of another application within it, is missing at its end."""
    keys = [key_in(slot, f"old{number}") for slot in deployment.slots for number in range(OLD_KEYS)]
    for key in keys:
        await Sender(deployment, key).send("SET", key)

    async with beside_other_applications(deployment):
        yield

    for key in keys:
        assert await Sender(deployment, key).send("GET") == key


# --- The steps of the page ---


async def load_module(server: Node) -> None:
    """Step 1 on one server."""
    line = block("Step 1 on Redis 6.2 and 7.0" if server.site.server in OLD_SERVERS else "Step 1")
    await restart(server, module_line(line))


async def take_step_1(deployment: Deployment) -> None:
    for server in await deployment.replicas() + await deployment.primaries():
        if not await has_module(server):
            await load_module(server)

    assert all([await has_module(server) for server in deployment.servers])


async def take_step_2(deployment: Deployment) -> None:
    title = "Step 2 without replicas" if isinstance(deployment, SingleServer) else "Step 2 with replicas"
    line = block(f"{title}, on Redis 6.2 and 7.0")
    deployment.module = line.removeprefix("loadmodule ")

    if not isinstance(deployment, SingleServer):
        for server in deployment.servers:
            await send(server, "Prepare a server with replicas")
            if isinstance(deployment, Cluster):
                await send(server, "Prepare a cluster node")

            assert await server.ask("CONFIG", "GET", "repl-diskless-sync") == ["repl-diskless-sync", "yes"]

    if deployment.site.server in OLD_SERVERS:
        await restart_all(deployment, module_line(line), follows_its_primary)
    elif not isinstance(deployment, SingleServer):
        for server in await deployment.replicas() + await deployment.primaries():
            await send(server, title)

    # Both ways must give the same settings.
    _, *words = deployment.module.split()
    expected = {f"{name}={value}" for name, value in zip(words[::2], words[1::2], strict=True)}
    for server in deployment.servers:
        assert expected <= set((await server.info())["lock_settings"].split(","))


async def turn_on_the_append_only_file(server: Node) -> None:
    await send(server, "Write the append-only file")

    awaited = dict(re.findall(r"`(aof_\w+):(\w+)`", PAGE))
    assert awaited
    await server.shows(**awaited)

    await send(server, "Store the setting")


# --- What is tried with them ---


async def fail_over_to(deployment: Deployment, replica: Node) -> None:
    """The primary crashes, this replica is promoted, and the old primary gets a full sync from it."""
    primary = deployment.at((await replica.info())["master_port"])

    if isinstance(deployment, SentinelGroup):
        (other,) = set(await deployment.replicas()) - {replica}
        await other.ask("CONFIG", "SET", "replica-priority", 0)
        await until("the Sentinel knows that", lambda: would_promote(deployment.sentinels[0], replica))

    await pause_until_replicated(primary, replica)
    primary.server.kill()

    if isinstance(deployment, SentinelGroup):
        await until("the failover begins", lambda: deployment.sentinels[0].ask("SENTINEL", "FAILOVER", "locks"))
        await other.shows(master_port=replica.port, master_link_status="up")
        await other.ask("CONFIG", "SET", "replica-priority", 100)
    else:
        await replica.ask("CLUSTER", "FAILOVER", "TAKEOVER")
        await replica.shows(role="master")

    # Without a file, the old primary can't resume. Only a full sync shows whether it can load the new primary's data.
    (primary.server.folder / "dump.rdb").unlink(missing_ok=True)
    await primary.start()
    await primary.shows(master_port=replica.port, master_link_status="up")
    assert not await has_module(primary)


async def go_back_after_step_1(deployment: Deployment) -> None:
    async with keeping_all_data(deployment):
        if replicas := await deployment.replicas():
            await load_module(replicas[0])
            await fail_over_to(deployment, replicas[0])
        await take_step_1(deployment)

        # As Sentinel does at any time.
        for server in deployment.servers:
            await server.ask("CONFIG", "REWRITE")

        await restart_all(deployment, module_line(""), ready_without_module)
        assert not any([await has_module(server) for server in deployment.servers])


async def go_back_after_step_2(deployment: Deployment) -> None:
    async with keeping_all_data(deployment):
        await take_step_1(deployment)
        await take_step_2(deployment)
        await deployment.end_first_quarantine(deployment.servers)

        for slot in deployment.slots:
            lock = Sender(deployment, key_in(slot, "order"))
            assert await lock.send("LOCK.REENTER", "anna", 30_000, "HOLD", 1)
            await lock.send("LOCK.RELEASE", "anna", "ALL")

        await asyncio.gather(*map(turn_on_the_append_only_file, deployment.servers))

        # The removal's restarts load the new append-only files.
        await follow_the_page(deployment, restarts_after=[])
        await unload(deployment)

    for server in deployment.servers:
        await server.shows(aof_enabled=1, maxmemory_policy="allkeys-lru")


async def existing_server(site: Site) -> Deployment:
    single = SingleServer(site, NO_MODULE)
    await single.add_server()
    return single


async def existing_group(site: Site) -> Deployment:
    group = SentinelGroup(site, NO_MODULE)
    await group.start()
    return group


async def existing_cluster(site: Site) -> Deployment:
    cluster = Cluster(site, NO_MODULE)
    await cluster.start()
    return cluster


@pytest.mark.on_every_server
@pytest.mark.on_redis_7_0
@pytest.mark.slow
async def test_an_existing_sentinel_group_gets_locks_and_goes_back(site: Site) -> None:
    await go_back_after_step_2(await existing_group(site))


@pytest.mark.on_every_server
@pytest.mark.on_redis_7_0
async def test_an_existing_sentinel_group_fails_over_in_step_1_and_goes_back(site: Site) -> None:
    await go_back_after_step_1(await existing_group(site))


@pytest.mark.on_every_server
@pytest.mark.thoroughly_on_redis_7_0
@pytest.mark.slow
async def test_an_existing_cluster_gets_locks_and_goes_back(site: Site) -> None:
    await go_back_after_step_2(await existing_cluster(site))


@pytest.mark.on_every_server
@pytest.mark.thoroughly_on_redis_7_0
async def test_an_existing_cluster_fails_over_in_step_1_and_goes_back(site: Site) -> None:
    await go_back_after_step_1(await existing_cluster(site))


@pytest.mark.on_every_server
@pytest.mark.thoroughly_on_redis_7_0
async def test_an_existing_server_goes_back_after_each_step(site: Site) -> None:
    await go_back_after_step_1(await existing_server(site))
    await go_back_after_step_2(await existing_server(site))
