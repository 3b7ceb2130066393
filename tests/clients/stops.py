"""A primary without the setting `replicas` makes no new holder, because Sentinel may have replaced it.

All drivers play on the same servers, with their libraries' default settings and default leases.
"""

import asyncio
import time

from outages import Waiters, all_waits
from registry import shared_deployment
from silence import LONGEST_FAILOVER, WATCHED_FOR, Application, excuse_slow_failover, others
from stage import BOUND, Stage, each, until, until_promoted

from kit.aio import ask, info
from kit.partition import distant_group
from kit.server import Server

# In seconds, for a successor whose previous primary may still run.
QUARANTINE = 50


class Program:
    """What one driver holds and waits for. A client without work in the background has only the lock that it renews."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._application = Application(stage) if stage.supported("background") else None
        self._waiters = Waiters(stage)

    async def holds_and_waits(self, waits: list[int | str]) -> None:
        s = self._stage
        self._lock = await s.holding()
        await self._waiters.add(*waits)

        if self._application:
            await self._application.take_locks()

    async def renews_or_fails(self) -> None:
        """The stop may outlast the call's retries, but it must not count as the loss of the lock."""
        await self._stage.order("renew", self._lock).answers("ok", "error")

    async def holds_a_default_lease(self) -> None:
        """A client without work in the background goes on with such a lease, so that its own renewals matter."""
        s = self._stage
        if not self._application:
            await s.order("release", self._lock).answers("ok")
            self._lock = await s.holding(ttl=30_000)

    async def is_not_refused(self) -> None:
        """Nobody holds this lock, so a try that does not get it must fail."""
        s = self._stage
        await s.acquire(wait=0, key=s.new_key()).answers("error", "granted")

    async def waits_for_a_free_lock_at(self, successor: int) -> None:
        """The wait must outlast the stop and the successor's quarantine."""
        s = self._stage
        key = s.new_key()

        await s.acquire(key=key).answers("granted", within=LONGEST_FAILOVER + QUARANTINE + BOUND)
        assert await ask(successor, "EXISTS", key), "the old primary has granted the lock"

    async def keeps_its_locks(self, primary: int, end: float) -> None:
        self._stage.network.server = primary

        if self._application:
            await self._application.keeps_its_locks(primary, end)

    async def has_moved_its_waiters(self) -> None:
        if self._stage.supported("moving-requests"):
            await self._waiters.are_queued()

    async def goes_on(self) -> None:
        """The holder and all waiters work with the present primary."""
        s = self._stage
        await s.order("renew", self._lock).answers("ok")
        await s.holds_and_releases(self._lock)

        await self._waiters.are_served()


async def until_stopped(primary: Server) -> None:
    await until(lambda: info(primary.port, "lock_stopped"), lambda is_stopped: is_stopped == "1")


async def until_in_sync(primary: Server, replica: Server) -> None:
    """Waits until the replica has all writes so far."""
    count = await ask(primary.port, "INCR", "writes")
    await until(lambda: ask(replica.port, "GET", "writes"), lambda seen: seen == str(count))


async def connect(stages: list[Stage], primary: Server, sentinels: list[int]) -> None:
    first, *rest = sentinels
    kind = f"sentinel=primary {others(rest)} defaults"

    await each(stages, lambda s: s.connect_directly(primary.port, address=first, kind=kind))


@shared_deployment()
async def holders_and_waiters_leave_a_primary_that_is_cut_off_from_its_group(stages: list[Stage]) -> None:
    """Nobody can demote the old primary, and it goes on answering. Holders and waiters must move in the partition.

    A driver says `without=moving-requests` if its library sends requests to the old primary until that is demoted.
    """
    programs = {stage: Program(stage) for stage in stages}

    async with distant_group(stages[0].server_name, down_after=5000) as group:
        old, new = group.primary.port, group.replica.port
        await connect(stages, group.primary, group.sentinels)
        await each(stages, lambda s: programs[s].holds_and_waits(all_waits(s)))
        await until_in_sync(group.primary, group.replica)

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

        # The successor queues no request in its quarantine.
        await until(lambda: info(new, "lock_quarantine"), lambda left: left == "0", within=QUARANTINE + BOUND)
        await each(stages, lambda s: programs[s].has_moved_its_waiters())

        group.relay.heal()
        await calls
        await each(stages, lambda s: programs[s].goes_on())

        excuse_slow_failover(stages, failover)
