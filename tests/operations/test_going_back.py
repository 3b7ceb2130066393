"""The steps of the changelog and docs/maintenance.md that go back to a release with fewer commands."""

import pytest
from groups import CHANGELOG, SentinelGroup, permissions, redis_commands
from load import LOCK, LongHolder, answer_to, under_load
from machines import run_block
from nodes import OPERATOR, Node, Site
from restarts import restart_all

from kit.paths import MODULE, released_module

OLD_MODULE = str(released_module("0.8.0"))


def install_old_module(server: Node) -> None:
    server.edit(str(MODULE), OLD_MODULE)


async def users_in_the_way(server: Node) -> set[str]:
    outcome = await run_block(server, CHANGELOG, "Find the rules that 0.8.0 does not know")
    return {line.split()[1] for line in outcome.output.splitlines()}


async def fails_with_the_old_module(server: Node) -> None:
    """Tries this server's users on another server."""
    other = Node(server.site)
    other.configure("\n".join([f"loadmodule {OLD_MODULE}", *await server.ask("ACL", "LIST")]))

    with pytest.raises(ChildProcessError, match=r"(?i)lock\.(spare|nosync)"):
        await other.start()


@pytest.mark.thorough
@pytest.mark.on_every_server
@pytest.mark.on_redis_7_0
async def test_going_back_to_0_8_0_with_the_hooks_acl(site: Site) -> None:
    group = SentinelGroup(site)
    await group.start()

    for server in group.servers:
        await server.ask("ACL", "SETUSER", OPERATOR, permissions("servers with `replicas 1`, in addition"))
        await server.ask("ACL", "SETUSER", "orders", "+@all", "-lock.break", "-lock.nosync")
        await server.ask("CONFIG", "REWRITE")
        assert await users_in_the_way(server) == {OPERATOR, "orders"}

    # From Redis 7.2 on, a server keeps each rule as it was given, so it also keeps one that denies the command.
    if site.server not in ("redis-6.2", "redis-7.0"):
        await group.servers[0].ask("ACL", "SETUSER", OPERATOR, "-lock.spare")
        assert OPERATOR in await users_in_the_way(group.servers[0])

    await fails_with_the_old_module(group.servers[0])

    async with under_load(group):
        holder = await LongHolder.start(group, LOCK)

        for server in group.servers:
            await server.ask("ACL", "SETUSER", "orders", "+@all", "-lock.break")
            for command in redis_commands(CHANGELOG, "Reset the hook's commands"):
                await server.ask(*(OPERATOR if word == "hook" else word for word in command))
            assert await users_in_the_way(server) == set()

        await restart_all(group, install_old_module)

    (primary,) = await group.primaries()
    assert await answer_to("ben", primary) == "refused"
    await holder.finishes()
    assert await answer_to("ben", primary) == "granted"

    for server in group.servers:
        assert await server.ask("COMMAND", "INFO", "LOCK.SPARE") == [None]
