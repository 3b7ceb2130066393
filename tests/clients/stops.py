"""A primary without the setting `replicas` stops granting, because Sentinel may have replaced it.

All drivers play on the same servers, with their libraries' default settings and default leases.
"""

import asyncio
import time

from outages import Waiters, all_waits
from registry import shared_deployment
from silence import WATCHED_FOR, Application, excuse_slow_failover, others
from stage import BOUND, LONG, Stage, each, until, until_promoted

from kit.aio import ask, info, launch
from kit.partition import DistantGroup, distant_group
from kit.server import Server, frozen

# In seconds.
STALL = 8
# A background renewal is due in any time of this length, since a driver's leases begin so far apart.
STOP_AFTER_RESTART = 2
# Each lease is renewed within this time.
RENEWAL_INTERVAL = 10
# A lease that is not renewed has ended after this time.
ABOVE_TTL = 32


class Program:
    """What one driver holds and waits for. A client without work in the background has only the lock that it renews."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._application = Application(stage) if stage.supported("background") else None
        self._waiters = Waiters(stage)

    async def holds_and_waits(self) -> None:
        s = self._stage
        self._lock = await s.holding()
        await self._waiters.add(*all_waits(s))

        if self._application:
            await self._application.take_locks()

    async def renews_or_fails(self) -> None:
        """The stop may outlast the call's retries, but it must not count as the loss of the lock."""
        await self._stage.order("renew", self._lock).answers("ok", "error")

    async def is_not_refused(self) -> None:
        """Nobody holds this lock, so a try that does not get it must fail."""
        s = self._stage
        await s.acquire(wait=0, key=s.new_key()).answers("error", "granted")

    async def waits_for_a_free_lock_at(self, successor: int) -> None:
        """The wait must outlast the stop and the successor's quarantine."""
        s = self._stage
        key = s.new_key()

        await s.acquire(key=key).answers("granted", within=WATCHED_FOR + BOUND)
        assert await ask(successor, "EXISTS", key), "the old primary has granted the lock"

    async def keeps_its_locks(self, primary: int, end: float) -> None:
        self._stage.network.server = primary

        if self._application:
            await self._application.keeps_its_locks(primary, end)

    async def goes_on(self) -> None:
        """The holder and all waiters work with the present primary."""
        s = self._stage
        await self._waiters.are_served()

        await s.order("renew", self._lock).answers("ok")
        await s.holds_and_releases(self._lock)


async def until_stopped(primary: Server) -> None:
    await until(lambda: info(primary.port, "lock_stopped"), lambda is_stopped: is_stopped == "1")


async def connect(stages: list[Stage], group: DistantGroup) -> None:
    first, *rest = group.sentinels
    kind = f"sentinel=primary {others(rest)} defaults"

    await each(stages, lambda s: s.connect_directly(group.primary.port, address=first, kind=kind))


@shared_deployment()
async def holders_and_waiters_outlast_a_stall_and_a_quick_restart_of_the_primary(stages: list[Stage]) -> None:
    programs = {stage: Program(stage) for stage in stages}

    async with distant_group(stages[0].server_name, down_after=LONG) as group:
        await connect(stages, group)
        await each(stages, lambda s: programs[s].holds_and_waits())

        with frozen(group.primary):
            renewals = asyncio.create_task(each(stages, lambda s: programs[s].renews_or_fails()))
            await asyncio.sleep(STALL)

        await renewals
        await asyncio.sleep(RENEWAL_INTERVAL)
        assert "this primary is stopped" in group.primary.log()

        # The replica would end the stop before the clients have met it.
        await asyncio.to_thread(group.primary.stop)
        with frozen(group.replica):
            await launch(group.primary)
            await until_stopped(group.primary)

            renewals = asyncio.create_task(each(stages, lambda s: programs[s].renews_or_fails()))
            await asyncio.sleep(STOP_AFTER_RESTART)

        end = time.monotonic() + ABOVE_TTL
        await renewals
        await each(stages, lambda s: programs[s].keeps_its_locks(group.primary.port, end))
        await each(stages, lambda s: programs[s].goes_on())


@shared_deployment()
async def holders_and_waiters_leave_a_primary_that_is_cut_off_from_its_group(stages: list[Stage]) -> None:
    """Nobody can demote the old primary, and it goes on answering. Holders must move during the partition.

    A waiter in PHP, and a new request through ioredis, move only when Sentinel has demoted the old primary.
    """
    programs = {stage: Program(stage) for stage in stages}

    async with distant_group(stages[0].server_name, down_after=5000) as group:
        old, new = group.primary.port, group.replica.port
        await connect(stages, group)
        await each(stages, lambda s: programs[s].holds_and_waits())

        await ask(old, "SET", "replicated", "yes")
        await until(lambda: ask(new, "EXISTS", "replicated"), bool)

        began = time.monotonic()
        group.relay.partition()
        await until_stopped(group.primary)
        calls = asyncio.gather(
            each(stages, lambda s: programs[s].renews_or_fails()),
            each(stages, lambda s: programs[s].is_not_refused()),
            each(stages, lambda s: programs[s].waits_for_a_free_lock_at(new)),
        )

        await until_promoted(new)
        failover = time.monotonic() - began

        await each(stages, lambda s: programs[s].keeps_its_locks(new, began + WATCHED_FOR))
        assert await info(old, "lock_stopped") == "1"

        group.relay.heal()
        await calls
        await each(stages, lambda s: programs[s].goes_on())

        excuse_slow_failover(stages, failover)
