"""GT, PERMITS and RETIRED, and a module that is older than the library."""

from registry import rule
from stage import LONG, Stage, until

from kit.aio import ask, start


@rule(3, "one-key", "two-keys")
async def only_a_background_renewal_has_gt(s: Stage, keys: str) -> None:
    lock = await s.holding_keys(keys, "renew")
    [holder] = await s.holders()

    # An extension overtakes the renewal.
    late = await s.order("watch", lock).reaches(s.network.hold("requests", "RENEW"))
    assert await s.ask("LOCK.RENEW", holder["owner"], LONG)
    late.resume()

    # The next renewal shows that the late one has run.
    (await s.order("watch", lock).reaches(s.network.hold("requests", "RENEW"))).resume()
    assert await s.ask("PTTL") > 60_000, "a background renewal has shortened the lease"

    await s.order("renew", lock).answers("ok")
    assert await s.ask("PTTL") < 60_000, "a renewal by hand has not set the lease"
    await s.holds_and_releases(lock)


@rule(2)
async def a_holder_takes_all_its_permits_or_none(s: Stage) -> None:
    six = await s.holding("limit=10", "permits=6")
    await s.acquire("limit=10", "permits=5", wait=0).answers("refused")
    four = await s.holding("limit=10", "permits=4")
    await s.acquire("limit=10", wait=0).answers("refused")

    seven = s.acquire("limit=10", "permits=7")
    await until(s.waiters, bool)
    await s.order("release", six).answers("ok")
    assert [waiter["permits"] for waiter in await s.waiters()] == [7]

    await s.order("release", four).answers("ok")
    await seven.answers("granted")
    assert [holder["permits"] for holder in await s.holders()] == [7]
    await s.holds_and_releases(seven)


@rule(1)
async def the_holders_show_their_permits(s: Stage) -> None:
    await s.ask("LOCK.ACQUIRE", "rival", LONG, "SHARED", "LIMIT", 10, "PERMITS", 6)

    answer = await s.order("holders", s.port, s.key).answers("held")
    assert answer.endswith(" permits=6"), answer


@rule(2)
async def permits_are_from_one_to_the_limit(s: Stage) -> None:
    for options in (["limit=3", "permits=4"], ["limit=3", "permits=0"], ["shared", "permits=2"], ["permits=2"]):
        await s.acquire(*options).answers("error")

    await s.holds_and_releases(s.acquire("limit=3", "permits=3"))


def refuse_option(s: Stage, option: str) -> None:
    """Lets the server answer like a module that does not have this option yet."""
    s.network.replies[option] = [f"{{err = \"ERR unknown option '{option}'\"}}"] * 10_000


def assert_advises_an_upgrade(answer: str, option: str) -> None:
    for words in (option, "older than", "upgrade"):
        assert words.lower() in answer.lower(), f"the error lacks `{words}`: {answer}"


@rule(2)
async def a_module_that_is_too_old_ends_a_request(s: Stage) -> None:
    refuse_option(s, "PERMITS")

    async def is_an_error(wait: int) -> None:
        s.network.seen.clear()
        answer = await s.acquire("limit=3", "permits=2", wait=wait, ttl=30_000).answers("error")

        assert_advises_an_upgrade(answer, "PERMITS")
        assert s.network.seen.count("PERMITS") == 1, "the client repeats the request"

    await is_an_error(wait=0)
    await is_an_error(wait=LONG)

    # With an open mailbox the request has VIA, too. Its error must not disturb the other waiters.
    waiter = await s.waiting("limit=3", "permits=1")
    await is_an_error(wait=LONG)

    await s.rival_releases()
    await s.holds_and_releases(waiter)


@rule(2)
async def a_module_that_is_too_old_ends_a_wait(s: Stage) -> None:
    refuse_option(s, "VIA")
    await s.rival_takes()

    assert_advises_an_upgrade(await s.acquire().answers("error"), "VIA")
    assert not await s.waiters(), "the client waits in another way"


@rule(8)
async def a_module_that_is_too_old_ends_a_renewal(s: Stage) -> None:
    lock = await s.holding()
    s.network.errors["RENEW"] = ["QUARANTINE"]
    refuse_option(s, "RECLAIM")

    assert_advises_an_upgrade(await s.order("renew", lock).answers("error"), "RECLAIM")
    await s.holds_and_releases(lock)


@rule(5)
async def a_retired_module_ends_requests_and_serves_holders(s: Stage) -> None:
    async with start(s.server_name) as server:
        await s.connect_through_proxy(server)
        holder = await s.holding()

        if await ask(server, "CONFIG", "GET", "lock.*"):
            waiter = s.acquire()
            await until(s.waiters, bool)
            await ask(server, "CONFIG", "SET", "lock.retire", "yes")
            assert "RETIRED" in await waiter.answers("error")
        else:
            # Redis 6.2 can't change a module's settings while it runs.
            s.network.errors["TAKE"] = ["RETIRED"] * 10_000

        for wait in (0, LONG):
            s.network.seen.clear()
            assert "RETIRED" in await s.acquire(key=s.second_key, wait=wait).answers("error")
            assert s.network.seen.count("TAKE") == 1, "the client repeats the request"

        await s.order("renew", holder).answers("ok")
        await s.holds_and_releases(holder)
