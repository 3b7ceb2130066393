"""The steps of docs/maintenance.md for a group that has lost two of its three machines for good."""

import re

import pytest
from groups import SentinelGroup
from nodes import PASSWORD, Node, Site, until

from kit.paths import ROOT
from kit.resp import ServerError

TTL = 30_000


async def answer_to(owner: str, server: Node) -> str:
    """Asks for the lock. Returns "granted", "refused" or the code of the error."""
    try:
        token = await server.ask("LOCK.ACQUIRE", "order", owner, TTL)
    except ServerError as error:
        return str(error).split()[0]

    return "granted" if token else "refused"


async def promote_a_lagging_survivor(group: SentinelGroup) -> Node:
    """Loses both servers that know of Anna's lock, and takes the manual's first steps."""
    await group.start()
    primary, replica, survivor = group.servers

    await survivor.ask("CONFIG", "SET", "masterauth", "wrong")
    await survivor.ask("CLIENT", "KILL", "TYPE", "master")
    assert await answer_to("anna", primary) == "granted"

    for node in (primary, replica, *group.sentinels):
        node.server.kill()
    group.servers = [survivor]
    group.sentinels = []
    await survivor.ask("CONFIG", "SET", "masterauth", PASSWORD)

    await survivor.ask("REPLICAOF", "NO", "ONE")
    await survivor.ask("CONFIG", "REWRITE")
    assert await survivor.ask("LOCK.INFO", "order") is None
    assert await answer_to("ben", survivor) == "NOREPLICAS"

    return survivor


async def grants_only_after_a_quarantine(server: Node) -> None:
    async def is_in_quarantine() -> bool:
        answer = await answer_to("ben", server)
        assert answer in ("NOREPLICAS", "QUARANTINE"), answer
        return answer == "QUARANTINE"

    async def grants() -> bool:
        return await answer_to("ben", server) == "granted"

    await until("the quarantine begins", is_in_quarantine)
    await until("the quarantine ends", grants)


@pytest.mark.on_every_server
async def test_a_survivor_with_new_replicas_waits_for_the_lost_leases(site: Site) -> None:
    group = SentinelGroup(site)
    survivor = await promote_a_lagging_survivor(group)

    await group.start_sentinels()
    await group.add_server()
    await grants_only_after_a_quarantine(survivor)

    await group.add_server()
    await group.satisfies_the_doctor()


@pytest.mark.thorough
async def test_a_survivor_that_goes_on_alone_waits_for_the_lost_leases(site: Site) -> None:
    survivor = await promote_a_lagging_survivor(SentinelGroup(site))

    page = (ROOT / "docs/maintenance.md").read_text()
    [commands] = re.findall(r"```sh\n# Go on with one server\n(.*?)```", page, re.DOTALL)
    for command in commands.splitlines():
        await survivor.ask(*command.removeprefix("redis-cli ").split())

    await grants_only_after_a_quarantine(survivor)
