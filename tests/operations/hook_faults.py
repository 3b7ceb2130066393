"""A group under Sentinel, and the steps with which tests disturb the stop hook's switch."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from faulty_cli import Breakpoint, faulty_cli
from groups import SentinelGroup
from nodes import BOUND, Node, Outcome, Site, fields, until
from other_application import beside_other_applications

REQUEST = '*"SENTINEL FAILOVER"*'
"""The shell pattern for the arguments with which the hook asks for the failover."""


async def started_group(site: Site, replicas: int = 2) -> SentinelGroup:
    for program in ("timeout", "sleep"):
        (site.path / program).symlink_to(shutil.which(program) or "")

    group = SentinelGroup(site)
    group.module = group.module.replace("replicas 2", f"replicas {replicas}")
    group.replicas_per_shard = replicas
    await group.start()

    return group


async def is_failing_over(group: SentinelGroup) -> bool:
    states = [fields(await sentinel.ask("SENTINEL", "MASTER", "locks")) for sentinel in group.sentinels]
    return any("failover_in_progress" in state["flags"] for state in states)


@asynccontextmanager
async def losing_no_write(group: SentinelGroup) -> AsyncIterator[None]:
    """An old primary's writes disappear only when the failover is over, so this waits for that before it checks."""

    async def has_one_primary() -> bool:
        return not await is_failing_over(group) and len(await group.primaries()) == 1

    async with beside_other_applications(group):
        yield
        await until("the group has one primary", has_one_primary)


async def configure_sentinels(group: SentinelGroup, option: str, value: int) -> None:
    for sentinel in group.sentinels:
        await sentinel.ask("SENTINEL", "SET", "locks", option, value)


async def run_hook_until(delay: Breakpoint, primary: Node, cases: str, **environment: str) -> asyncio.Task[Outcome]:
    """Returns when the hook waits at the breakpoint. The hook can't renew its pause there, so this extends it."""
    (primary.site.path / "timeout").unlink()
    cli = faulty_cli(primary.site, cases)
    hook = asyncio.create_task(primary.script("stop-hook.sh", REDISLOCK_CLI=cli, **environment))

    await delay.wait()
    await primary.ask("CLIENT", "PAUSE", BOUND * 1000, "WRITE")
    return hook


async def run_hook_until_it_has_switched(delay: Breakpoint, group: SentinelGroup) -> asyncio.Task[Outcome]:
    """Returns when the hook has demoted the first server, and waits at the breakpoint to check the new primary."""
    primary, *replicas = group.servers

    # Only after the switch does the hook ask a former replica for this section.
    questions = " | ".join(f'*" {replica.port} INFO replication "*' for replica in replicas)
    hook = await run_hook_until(delay, primary, f'{questions}) "$cli" "$@"; {delay.commands}; exit ;;')

    await primary.ask("CLIENT", "UNPAUSE")
    return hook


async def wait_for_successor(group: SentinelGroup) -> Node:
    """Waits until the Sentinels have finished a failover, and returns the promoted replica."""

    async def have_all_switched() -> bool:
        states = [fields(await sentinel.ask("SENTINEL", "MASTER", "locks")) for sentinel in group.sentinels]
        return all(int(state["port"]) != group.servers[0].port for state in states)

    await until("all Sentinels name another primary", have_all_switched, pause=0.1)
    return await group.primary_of("")


async def wait_for_recovery(group: SentinelGroup) -> None:
    """Waits until the Sentinels have replaced a primary that is in fact a replica, and all servers are ready."""
    # They wait for down-after-milliseconds plus 20 s. With the tests' timeouts, a failover would take minutes.
    await configure_sentinels(group, "down-after-milliseconds", 10_000)
    await configure_sentinels(group, "failover-timeout", 4000)

    async def is_named_server_primary() -> bool:
        return await group.primaries() == [await group.primary_of("")]

    await until("the Sentinels promote a server", is_named_server_primary)

    for server in group.servers:
        await server.becomes_ready()
