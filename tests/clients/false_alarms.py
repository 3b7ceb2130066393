"""A primary without the setting `replicas` stops although nobody has replaced it. That must cost no lock.

All drivers and `redislock exec` play on the same servers, with their default settings and default leases.
"""

import asyncio
import time
from asyncio.subprocess import PIPE, Process
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import NamedTuple

from registry import shared_deployment
from silence import BETWEEN_LEASES, LocksLost
from slow_server import ABOVE_TTL, allowing_debug
from stage import BOUND, LONG, MayBeLate, Stage, each, until
from stops import Program, connect, until_in_sync, until_stopped

from kit.aio import ask, info, launch, running, start_sentinel
from kit.paths import TOOL
from kit.server import Server, frozen

# In seconds. Each lease is renewed within this time.
RENEWAL_INTERVAL = 10
STALL = 8
SLOW_COMMANDS = 5
SLOW_COMMAND = 6
BETWEEN_SLOW_COMMANDS = 0.3
DOWN_AFTER_CRASH = 1
# A background renewal is due in any time of this length, since a driver's leases begin so far apart.
STOP_AFTER_RESTART = 2


class Group(NamedTuple):
    primary: Server
    replica: Server
    sentinels: list[int]


async def start_group(stack: AsyncExitStack, name: str) -> Group:
    """Its Sentinels begin no failover. It has no proxy, which would take up the moments between two stalls."""
    primary = await stack.enter_async_context(running(Server(name, *allowing_debug(name), config="save 3600 1")))
    replica = await stack.enter_async_context(running(Server(name, "--replicaof", "127.0.0.1", primary.port)))
    await until_in_sync(primary, replica)

    config = f"sentinel down-after-milliseconds primary {LONG}"
    sentinels = [
        await stack.enter_async_context(start_sentinel(name, "primary", primary.port, config)) for _ in range(3)
    ]

    return Group(primary, replica, sentinels)


async def until_granting(primary: Server) -> None:
    await until(lambda: info(primary.port, "lock_stopped"), lambda is_stopped: is_stopped == "0")


async def stall_without_the_replica(group: Group) -> None:
    with frozen(group.replica):
        with frozen(group.primary):
            await asyncio.sleep(STALL)

        await until_stopped(group.primary)
        await until_granting(group.primary)

    await until_in_sync(group.primary, group.replica)


async def run_slow_commands(group: Group) -> None:
    for _ in range(SLOW_COMMANDS):
        await ask(group.primary.port, "DEBUG", "SLEEP", SLOW_COMMAND)
        await asyncio.sleep(BETWEEN_SLOW_COMMANDS)

    await until_granting(group.primary)


async def crash_and_restart(group: Group) -> None:
    await asyncio.to_thread(group.primary.kill)
    await asyncio.sleep(DOWN_AFTER_CRASH)

    # The replica would end the stop before the clients have met it.
    with frozen(group.replica):
        await launch(group.primary)
        await until_stopped(group.primary)
        await asyncio.sleep(STOP_AFTER_RESTART)


async def start_cli_jobs(stack: AsyncExitStack, group: Group) -> list[Process]:
    """Starts a `redislock exec` in each phase of the renewal interval. Its job runs until its input ends."""
    sentinels = ",".join(f"127.0.0.1:{port}" for port in group.sentinels)
    command = ["--node", f"redis-sentinel://{sentinels}/primary", "exec", "--wait", f"{BOUND}s"]
    jobs = []

    for number in range(RENEWAL_INTERVAL // BETWEEN_LEASES):
        key = f"job:{number}"
        job = await asyncio.create_subprocess_exec(TOOL, *command, "--key", key, "cat", stdin=PIPE, stderr=PIPE)
        stack.push_async_callback(end_process, job)
        jobs.append(job)

        await until(partial(ask, group.primary.port, "EXISTS", key), bool)
        await asyncio.sleep(BETWEEN_LEASES)

    return jobs


async def end_process(process: Process) -> None:
    with suppress(ProcessLookupError):
        process.terminate()
    await process.wait()


async def finish_cli_jobs(jobs: list[Process]) -> None:
    for job in jobs:
        _, messages = await job.communicate(b"")

        if job.returncode != 0:
            raise MayBeLate(f"`redislock exec` has ended with the status {job.returncode}: {messages.decode()}")


async def renew_by_hand(program: Program) -> None:
    """Renews the program's lock at the usual interval, until it is cancelled."""
    while True:
        await asyncio.sleep(RENEWAL_INTERVAL)
        await program.renews_or_fails()


async def keeps_its_locks(program: Program, primary: Server) -> None:
    end = time.monotonic() + ABOVE_TTL

    try:
        await program.keeps_its_locks(primary.port, end)
    except LocksLost as loss:
        # A stall of the machine adds to that of the server.
        raise MayBeLate(str(loss)) from loss

    await asyncio.sleep(end - time.monotonic())


@shared_deployment()
async def holders_and_waiters_outlast_stalls_and_a_crash_of_the_primary(stages: list[Stage]) -> None:
    programs = {stage: Program(stage) for stage in stages}

    async with AsyncExitStack() as stack:
        group = await start_group(stack, stages[0].server_name)
        await connect(stages, group.primary, group.sentinels)

        # The other waits without a limit would take these faults for one long outage, and end.
        jobs, _ = await asyncio.gather(
            start_cli_jobs(stack, group),
            each(stages, lambda s: programs[s].holds_and_waits([LONG, *s.supported("forever")])),
        )

        await each(stages, lambda s: programs[s].holds_a_default_lease())
        renewals = asyncio.create_task(each(stages, lambda s: renew_by_hand(programs[s])))
        stack.callback(renewals.cancel)

        await stall_without_the_replica(group)
        await run_slow_commands(group)
        await crash_and_restart(group)

        await each(stages, lambda s: keeps_its_locks(programs[s], group.primary))
        renewals.cancel()

        await each(stages, lambda s: programs[s].goes_on())
        await finish_cli_jobs(jobs)
