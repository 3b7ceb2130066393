"""A primary with the setting `replicas`: when a client opens a mailbox there, and a real quarantine."""

import asyncio
from asyncio import sleep
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from registry import rule
from server_errors import assert_asks_for_no_command
from stage import LONG, MayBeLate, Order, Stage, end_first_quarantine, until

from kit.aio import ask, info, start

BURST = 60


class Group:
    """A primary and its only replica."""

    def __init__(self, server_name: str, primary: int) -> None:
        self.primary = primary
        self._server_name = server_name
        self._replica = AsyncExitStack()

    async def start_replica(self) -> None:
        follows = ("--replicaof", "127.0.0.1", str(self.primary))
        await self._replica.enter_async_context(start(self._server_name, *follows, replicas=1))

    async def stop_replica(self) -> None:
        await self._replica.aclose()

    async def begin_quarantine(self) -> None:
        """A primary that has lost its only replica may have lost grants."""
        await self.stop_replica()
        await self.start_replica()

        await until(lambda: info(self.primary, "lock_quarantine"), lambda left: left != "0")
        await until(lambda: info(self.primary, "lock_majority"), lambda majority: majority == "1")


@asynccontextmanager
async def connected_group(s: Stage) -> AsyncIterator[Group]:
    """Starts a group that grants, and goes on with a new client of its primary."""
    async with start(s.server_name, replicas=1) as primary, AsyncExitStack() as cleanup:
        group = Group(s.server_name, primary)
        cleanup.push_async_callback(group.stop_replica)

        await group.start_replica()
        await end_first_quarantine(primary, replicas=1)
        await s.connect_through_proxy(primary)
        yield group


async def burst(s: Stage, keys: list[str], wait: int) -> list[Order]:
    """Holds the requests back for a moment, so that they pile up on a fast machine, too."""
    s.network.silence()
    locks = [s.acquire(key=key, wait=wait) for key in keys]
    await sleep(0.3)

    s.network.resume()
    return locks


@rule(2)
async def a_lone_request_for_a_free_lock_opens_no_mailbox(s: Stage) -> None:
    async with connected_group(s):
        # Some clients connect only for their first request.
        connections = max(await s.network.open_links(), 1)
        lock = await s.holding()
        if await s.network.open_links() > connections:
            raise MayBeLate("the client has opened a further connection")

        await s.holds_and_releases(lock)
        for _ in range(10):
            await s.holds_and_releases(s.acquire(wait=0))
        assert "LOCK.NEXT" not in s.network.seen, "the client opens a mailbox"


@rule(2)
async def a_burst_is_granted_without_the_permission_for_a_mailbox(s: Stage) -> None:
    s.needs("background")

    async with connected_group(s) as group:
        await ask(group.primary, "ACL", "SETUSER", "default", "-lock.next")

        keys = [s.new_key() for _ in range(BURST // 2)]
        answers = [await lock.answers("granted", "refused") for lock in await burst(s, keys * 2, wait=0)]
        assert answers.count("refused") == len(keys), answers

        for lock in await burst(s, [s.new_key() for _ in range(BURST)], wait=LONG):
            await lock.answers("granted")

        # Each attempt to open a mailbox costs a connection.
        if s.network.seen.count("LOCK.NEXT") > 1:
            raise MayBeLate("the client asks for a mailbox again")

        warnings = [line for line in s.driver.log() if "NOPERM" in line or "+lock.next" in line]
        assert not (s.supported("log") and warnings), f"nobody has waited, but the client warns: {warnings}"


@rule(8)
async def a_reclaim_has_the_ttl_of_its_renewal(s: Stage) -> None:
    async with connected_group(s) as group:
        locks = {s.key: await s.holding("resizable", ttl=LONG // 2)}
        if s.supported("also"):
            locks[s.second_key] = await s.holding("resizable", f"also={s.second_key}", ttl=LONG // 2, key=s.new_key())
        await group.begin_quarantine()

        for key, lock in locks.items():
            for ttl in (LONG, LONG // 4):
                await s.order("renew", lock, ttl).answers("ok")
                assert abs(await ask(group.primary, "PTTL", key) - ttl) < 60_000, "the reclaim has another ttl"

            await s.order("release", lock).answers("ok")
            await s.is_free(key)


@rule(8)
async def a_holder_that_may_not_reclaim_is_not_told_to(s: Stage) -> None:
    async with connected_group(s) as group:
        session = await s.holding("session", key=s.second_key)
        taken_over = await s.taking_over()
        await taken_over.answers("granted")
        await group.begin_quarantine()

        renewals = [s.order("renew", lock).answers("error") for lock in (session, taken_over)]
        *errors, _ = await asyncio.gather(*renewals, s.acquire(key=s.new_key(), wait=0).answers("error"))
        assert "RECLAIM" not in s.network.seen, "the client reclaims a lease that may have ended"

        for error in errors:
            if not ("QUARANTINE" in error and "can't confirm a lease" in error):
                raise MayBeLate(f"the error does not name the quarantine: {error}")
            assert_asks_for_no_command(error)

        for lock in (session, taken_over):
            await s.order("release", lock).answers("ok")
