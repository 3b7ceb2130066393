"""The table of outages in docs/libraries.md, with clients as people make them.

A driver names those of these features that it has, after `with=` in its answer to `connect`:

- `url`, `few-retries`, `no-queue` (no offline queue), `timeout=MS` and `retry_for=MS` are options of `connect`. If a
  client fails fast although nobody has set it to, the answer also has the word `fails-fast`.
- `forever`, `python` and `symfony` stand for the `WAIT` of `acquire`: the table's three waits without a limit.
- `owned LOCK` asks the server, and answers `ok` or `lost`.
- `log`: standard error gets the package's warnings, and a line `released KEY` for each such event.

The scenarios begin in this order, so the longest come first.
"""

import asyncio
import os
import signal
from asyncio import sleep
from contextlib import AsyncExitStack
from functools import partial

from registry import outage, shared_deployment
from stage import LONG, UNLIMITED_WAITS, MayBeLate, Order, Stage, each, until, until_promoted

from kit.aio import ask, info, launch, running, start, start_sentinel
from kit.server import Server

# Any timeout below a second counts as short. This one leaves a busy machine the most time.
SHORT_TIMEOUT = "timeout=950"
SET_TO_FAIL_FAST = ["few-retries", "no-queue", SHORT_TIMEOUT]
CLIENTS = ["defaults", "url", *SET_TO_FAIL_FAST]

# In seconds. The default of retry_for is 5, and a wait that gives up does so after an outage of 30.
SHORT_OUTAGE = 2
BELOW_RETRY_FOR = 4
ABOVE_RETRY_FOR = 7
BELOW_30 = 18
ABOVE_30 = 34
# Whatever its settings, ioredis keeps a command that it wrote before it noticed the end of its connection.
TIME_TO_NOTICE = 0.3


def calls_without_a_lock(s: Stage) -> list[Order]:
    return [s.acquire(wait=0, key=s.new_key()), s.order("holders", s.port, s.new_key())]


async def locks_for_calls(s: Stage) -> dict[str, Order]:
    """A lock for each of a holder's own calls. The one to release has the key of the stage."""
    locks = {call: await s.holding(key=s.new_key()) for call in s.supported("renew", "owned")}
    locks["release"] = await s.holding()
    return locks


def calls_of_holders(s: Stage, locks: dict[str, Order]) -> list[Order]:
    return [s.order(call, lock) for call, lock in locks.items()]


def go_on(*orders: Order) -> None:
    for order in orders:
        if order.done():
            raise MayBeLate(f"order {order.number} has ended early: {order.result()}")


async def succeed(*orders: Order) -> None:
    for order in orders:
        await order.answers("granted", "free", "ok")


async def fail_fast(*orders: Order) -> None:
    await asyncio.gather(*(order.answers("error", within=BELOW_RETRY_FOR) for order in orders))


def all_waits(s: Stage) -> list[int | str]:
    return [LONG, *s.supported(*UNLIMITED_WAITS)]


class Waiters:
    """Requests that wait behind the rival, each for a key of its own."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._orders: dict[str, Order] = {}

    async def add(self, *waits: int | str) -> None:
        s = self._stage

        for wait in waits:
            key = s.new_key()
            assert await ask(s.network.server, "LOCK.ACQUIRE", key, "rival", LONG)
            self._orders[key] = s.acquire(wait=wait, key=key)

        await self.are_queued()

    async def are_queued(self) -> None:
        for key in self._orders:
            await until(partial(self._is_queued, key), bool)

    async def are_served(self) -> None:
        await self.are_queued()

        for key, order in self._orders.items():
            await ask(self._stage.network.server, "LOCK.RELEASE", key, "rival")
            await order.answers("granted")

    async def _is_queued(self, key: str) -> bool:
        go_on(self._orders[key])
        return bool(await ask(self._stage.network.server, "LOCK.WAITERS", key))


@outage("python", "symfony")
async def a_wait_without_a_limit_ends_in_a_long_outage(s: Stage, wait: str) -> None:
    s.needs(wait)
    await s.connect("defaults")
    queued = await s.waiting(wait=wait)
    # The client must have heard that it is queued.
    await sleep(1)

    async with s.network.down():
        never_queued = s.acquire(wait=wait)
        await sleep(BELOW_30)

        go_on(queued)
        if wait == "python":
            await never_queued.answers("error", within=ABOVE_RETRY_FOR)
        else:
            go_on(never_queued)

        await queued.answers("error")
        await never_queued.answers("error")


@outage("python", "symfony")
async def each_outage_of_a_wait_counts_by_itself(s: Stage, wait: str) -> None:
    s.needs(wait)
    await s.connect("defaults")
    waiters = Waiters(s)
    await waiters.add(wait)

    for _ in range(2):
        await waiters.are_queued()
        await sleep(1)
        async with s.network.down():
            await sleep(BELOW_30)

    await waiters.are_served()


@outage("python", "symfony")
async def retry_for_ends_a_wait_without_a_limit(s: Stage, wait: str) -> None:
    s.needs(wait)
    await s.connect("defaults", "retry_for=1000")
    queued = await s.waiting(wait=wait)

    async with s.network.down():
        await fail_fast(queued, s.acquire(wait=wait))


@outage("defaults", "defaults retry_for=1000")
async def other_waits_outlast_a_long_outage(s: Stage, *client: str) -> None:
    await s.connect(*client)
    waiters = Waiters(s)
    await waiters.add(LONG, *s.supported("forever"))

    async with s.network.down():
        await sleep(ABOVE_30)
    await waiters.are_served()


@outage("defaults", "few-retries", "defaults retry_for=1000")
async def a_quarantine_ends_no_wait(s: Stage, *client: str) -> None:
    await s.connect(*client)
    s.network.errors["TAKE"] = ["QUARANTINE"] * 10_000
    waits = [s.acquire(wait=wait, key=s.new_key()) for wait in all_waits(s)]

    await sleep(ABOVE_30)
    go_on(*waits)

    s.network.errors.clear()
    await succeed(*waits)


@outage(*CLIENTS)
async def queued_waits_outlast_a_restart(s: Stage, client: str) -> None:
    s.needs(client.partition("=")[0])

    async with running(Server(s.server_name)) as server:
        await s.connect_directly(server.port, kind=client)
        waiters = Waiters(s)
        await waiters.add(*all_waits(s))

        await ask(server.port, "SAVE")
        await asyncio.to_thread(server.kill)
        await sleep(ABOVE_RETRY_FOR)
        await launch(server)

        await waiters.are_served()


@shared_deployment()
async def queued_waits_outlast_the_outage_of_a_sentinel_failover(stages: list[Stage]) -> None:
    name = stages[0].server_name
    waiters = {stage: Waiters(stage) for stage in stages}

    async with AsyncExitStack() as servers:
        old = await servers.enter_async_context(start(name))
        new = await servers.enter_async_context(start(name, "--replicaof", "127.0.0.1", str(old)))
        await until(lambda: ask(new, "ROLE"), lambda role: "connected" in role)
        sentinel = await servers.enter_async_context(start_sentinel(name, "primary", old))
        await ask(sentinel, "SENTINEL", "SET", "primary", "down-after-milliseconds", 1000 * ABOVE_RETRY_FOR)
        await until(lambda: ask(sentinel, "SENTINEL", "REPLICAS", "primary"), bool)

        await each(stages, lambda s: s.connect_directly(old, address=sentinel, kind="sentinel=primary defaults"))
        await each(stages, lambda s: waiters[s].add(*all_waits(s)))
        await ask(old, "SET", "replicated", "yes")
        await until(lambda: ask(new, "EXISTS", "replicated"), bool)

        os.kill(int(await info(old, "process_id")), signal.SIGKILL)
        await until_promoted(new)

        for stage in stages:
            stage.network.server = new
        await each(stages, lambda s: waiters[s].are_served())


@outage(*CLIENTS)
async def a_wait_that_begins_in_an_outage_goes_on_until_its_limit(s: Stage, client: str) -> None:
    await s.connect(client)

    async with s.network.down():
        waits = [s.acquire(wait=wait, key=s.new_key()) for wait in all_waits(s)]
        await sleep(SHORT_OUTAGE)
    await succeed(*waits)

    async with s.network.down():
        limited = s.acquire(wait=10_000)
        await sleep(ABOVE_RETRY_FOR)
        go_on(limited)
        await limited.answers("error")


@outage(*CLIENTS)
async def a_try_or_a_question_fails_fast_if_the_client_does(s: Stage, client: str) -> None:
    answer = await s.connect(client)
    await succeed(*calls_without_a_lock(s))

    if client in SET_TO_FAIL_FAST or "fails-fast" in answer:
        async with s.network.down():
            await sleep(TIME_TO_NOTICE)
            await fail_fast(*calls_without_a_lock(s))
        return

    async with s.network.down():
        calls = calls_without_a_lock(s)
        # Jedis has a timeout of 2 s by default, and gives up then.
        await sleep(0.5)
    await succeed(*calls)

    async with s.network.down():
        for call in calls_without_a_lock(s):
            await call.answers("error")


@outage(*CLIENTS)
async def a_holder_outlasts_a_short_outage(s: Stage, client: str) -> None:
    await s.connect(client)
    locks = await locks_for_calls(s)

    async with s.network.down():
        calls = calls_of_holders(s, locks)
        await sleep(SHORT_OUTAGE)
        # A script may exit as soon as its release returns.
        go_on(*calls)

    await succeed(*calls)
    assert not await s.holders(), "the release has not reached the server"


@outage()
async def a_timeout_ends_a_try_but_no_call_of_a_holder(s: Stage) -> None:
    await s.connect(SHORT_TIMEOUT)
    locks = await locks_for_calls(s)

    s.network.silence()
    calls = calls_of_holders(s, locks)
    await sleep(SHORT_OUTAGE)
    go_on(*calls)

    s.network.resume()
    await succeed(*calls)

    s.network.silence()
    await fail_fast(*calls_without_a_lock(s))
    s.network.resume()


@outage(*CLIENTS)
async def a_holder_gives_up_in_a_long_outage_and_its_release_warns(s: Stage, client: str) -> None:
    async def released_events() -> int:
        return (await s.logged()).count(f"released {s.key}")

    await s.connect(client)
    locks = await locks_for_calls(s)

    async with s.network.down():
        *others, release = calls_of_holders(s, locks)
        for call in others:
            await call.answers("error")
        await release.answers("ok", "error")

        if s.supported("log"):
            await until(s.logged, bool)
            await sleep(1)
            assert not await released_events(), "the lock is held, and reported as released"

    if not s.supported("background"):
        # PHP repeats the release at the end of its script.
        await s.order("release", locks["release"]).answers("ok", "lost")
    await s.is_free()

    if s.supported("log"):
        await until(released_events, lambda count: count == 1)


@outage(*CLIENTS)
async def a_broken_connection_is_no_outage(s: Stage, client: str) -> None:
    await s.connect(client)
    locks = await locks_for_calls(s)
    # These fill the client's pool.
    await succeed(*(s.acquire(key=s.new_key()) for _ in range(6)))

    s.network.forget()
    await succeed(s.acquire(wait=0, key=s.new_key()))
    s.network.forget()
    await succeed(*calls_of_holders(s, locks))

    # The libraries of Node.js pause before each new connection, and these clients give them little time for that.
    in_a_row = {SHORT_TIMEOUT: 1, "no-queue": 2}.get(client, 3)
    s.network.resets["TAKE"] = in_a_row
    await succeed(s.acquire(wait=0, key=s.new_key()))
    s.network.resets["LOCK.INFO"] = in_a_row
    await succeed(s.order("holders", s.port, s.new_key()))

    s.network.resets["LOCK.GUARD"] = 1
    await s.order("guard", locks["renew"], s.new_key()).answers("error")
    assert s.network.seen.count("LOCK.GUARD") == 1, "a guarded write must be sent once"


@outage(*SET_TO_FAIL_FAST)
async def failing_fast_ends_when_every_connection_breaks(s: Stage, client: str) -> None:
    """A driver says `without=handshake` if its library counts every accepted connection as ready.

    Such a client does not notice this outage, so it does not fail fast, and its calls retry for `retry_for`.
    """
    await s.connect(client)
    s.needs("handshake")
    await succeed(*calls_without_a_lock(s))

    s.network.go_away()
    await sleep(TIME_TO_NOTICE)
    await fail_fast(*calls_without_a_lock(s))
    s.network.resume()


@outage("retry_for=0", "retry_for=1000")
async def a_short_retry_for_ends_the_calls_of_holders_too(s: Stage, retry_for: str) -> None:
    await s.connect("defaults", retry_for)
    locks = await locks_for_calls(s)

    async with s.network.down():
        *others, release = calls_of_holders(s, locks)
        await asyncio.gather(
            fail_fast(*others, *calls_without_a_lock(s)),
            release.answers("ok", "error", within=BELOW_RETRY_FOR),
        )


@outage("defaults", *SET_TO_FAIL_FAST)
async def a_long_retry_for_overrides_the_client(s: Stage, client: str) -> None:
    await s.connect(client, "retry_for=60000")
    locks = await locks_for_calls(s)

    async with s.network.down():
        calls = [*calls_without_a_lock(s), *calls_of_holders(s, locks)]
        await sleep(ABOVE_RETRY_FOR)
        go_on(*calls)

    await succeed(*calls)
