"""The CLI at a primary that stops granting, because Sentinel may have replaced it. tests/clients has the libraries."""

import asyncio
from asyncio.subprocess import PIPE, Process
from contextlib import suppress

from nodes import Outcome, Site, run, until

from kit.aio import ask, info, launch
from kit.partition import DistantGroup, distant_group
from kit.paths import ROOT, TOOL
from kit.server import Server, frozen

KEY = "job"
STALL_SECONDS = 8
UNAVAILABLE = 69
"""The exit status in an outage."""


def tool(group: DistantGroup) -> list[str]:
    sentinels = ",".join(f"127.0.0.1:{port}" for port in group.sentinels)
    return [str(TOOL), "--node", f"redis-sentinel://{sentinels}/primary"]


async def start_job(site: Site, group: DistantGroup) -> Process:
    """Starts a job with the default lease. It ends when its input is closed."""
    job = await asyncio.create_subprocess_exec(*tool(group), "exec", "--key", KEY, "--wait", "5m", "cat", stdin=PIPE)

    @site.cleanup.push_async_callback
    async def end() -> None:
        with suppress(ProcessLookupError):
            job.terminate()
        await job.wait()

    return job


async def start_holder_and_waiter(site: Site, group: DistantGroup) -> list[Process]:
    holder = await start_job(site, group)
    await until("the replica has the lock", lambda: ask(group.replica.port, "EXISTS", KEY))

    waiter = await start_job(site, group)
    await has_a_waiter(group.primary)

    return [holder, waiter]


async def has_a_waiter(server: Server) -> None:
    await until("the second job waits", lambda: ask(server.port, "LOCK.WAITERS", KEY))


async def is_renewed(server: Server) -> None:
    """Waits until the lease gets more time."""
    left = await ask(server.port, "PTTL", KEY)

    async def has_grown() -> bool:
        nonlocal left
        earlier, left = left, await ask(server.port, "PTTL", KEY)
        return bool(left > earlier + 100)

    await until("the holder renews", has_grown)


async def shows(server: Server, field: str, value: str) -> None:
    async def is_shown() -> bool:
        # Sentinel closes the clients' connections when it promotes a server.
        with suppress(asyncio.IncompleteReadError, ConnectionResetError):
            return await info(server.port, field) == value
        return False

    await until(f"{field} is {value}", is_shown)


async def succeed_in_turn(jobs: list[Process]) -> None:
    for job in jobs:
        await job.communicate(b"\n")
        assert job.returncode == 0


async def test_a_job_and_its_waiter_outlast_a_stall_and_a_quick_restart(site: Site) -> None:
    group = await site.cleanup.enter_async_context(distant_group(site.server, down_after=600_000))
    jobs = await start_holder_and_waiter(site, group)

    # The first renewal is due after ten seconds, so it is the first command after the stall.
    await asyncio.sleep(3)
    with frozen(group.primary):
        await asyncio.sleep(STALL_SECONDS)

    async def was_refused() -> bool:
        return "errorstat_NOREPLICAS" in await ask(group.primary.port, "INFO", "errorstats")

    await shows(group.primary, "lock_stopped", "0")
    await is_renewed(group.primary)
    assert not await was_refused()

    # The replica would end the stop before the holder has met it.
    await asyncio.to_thread(group.primary.stop)
    with frozen(group.replica):
        await launch(group.primary)
        await until("a renewal is refused", was_refused)

    await is_renewed(group.primary)
    await succeed_in_turn(jobs)


async def test_a_stopped_primary_is_not_ready(site: Site) -> None:
    """A rolling restart would go on to its successor."""
    group = await site.cleanup.enter_async_context(distant_group(site.server, down_after=600_000))

    async def probe() -> Outcome:
        return await run(ROOT / "packaging/ready-probe.sh", PATH=str(site.path), REDISLOCK_PORT=str(group.primary.port))

    assert (await probe()).status == 0

    group.relay.partition()
    await shows(group.primary, "lock_stopped", "1")
    outcome = await probe()
    assert (outcome.status, "this primary is stopped" in outcome.output) == (1, True), outcome

    group.relay.heal()
    await shows(group.primary, "lock_stopped", "0")
    assert (await probe()).status == 0


async def test_a_job_and_its_waiter_leave_a_primary_that_is_cut_off_from_its_group(site: Site) -> None:
    group = await site.cleanup.enter_async_context(distant_group(site.server, down_after=5000))
    jobs = await start_holder_and_waiter(site, group)

    group.relay.partition()
    await shows(group.primary, "lock_stopped", "1")

    attempt = await run(*tool(group), "exec", "--key", "free", "-n", "true")
    assert attempt.status == UNAVAILABLE, attempt

    await shows(group.replica, "role", "master")
    await is_renewed(group.replica)

    await ask(group.replica.port, "LOCK.QUARANTINE", "END")
    await has_a_waiter(group.replica)
    await succeed_in_turn(jobs)
