"""How long a client may rely on a lease: the drift allowance, a grant of unknown age, and a change of the ttl."""

from asyncio import sleep

from registry import rule
from stage import LONG, Stage, until


@rule(3, "grant", "renewal")
async def a_direct_reply_has_the_drift_allowance(s: Stage, reply: str) -> None:
    lock = await s.holding(ttl=30_000)
    if reply == "renewal":
        await s.order("renew", lock).answers("ok")

    # The client has begun to count before its answer, so a slow machine can't make it seem late.
    check = s.order("check", lock)
    await sleep(29.7)
    await check.answers("ok")
    await s.order("check", lock).answers("lost")


@rule(2, "held", "blocking")
async def a_lease_of_unknown_age_counts_from_a_renewal(s: Stage, cause: str) -> None:
    """Neither HELD nor the reply to a blocking wait says when the lease began."""
    if cause == "held":
        caught = s.network.hold("replies", "TAKE")
        lock = s.acquire(f"also={s.second_key}", ttl=20_000)
    else:
        s.needs("blocking-wait")
        s.network.errors["LOCK.NEXT"] = ["NOPERM"] * 10_000
        await s.rival_takes()
        caught = s.network.hold("replies", "WAIT")
        lock = s.acquire(ttl=20_000)
        await until(s.waiters, bool)
        await s.rival_releases()

    link = await lock.reaches(caught)
    await sleep(2)
    if cause == "held":
        link.cut()
    else:
        link.resume()
    await lock.answers("granted")

    await s.rival_takes()
    await s.knows_of_loss(lock)


@rule(3)
async def a_shorter_ttl_counts_although_its_reply_is_lost(s: Stage) -> None:
    lock = await s.holding("resizable")
    caught = s.network.hold("replies", "RENEW")
    renewal = s.order("renew", lock, 10_000)
    link = await renewal.reaches(caught)

    s.network.errors["RENEW"] = ["NOREPLICAS"] * 10_000
    link.cut()

    await s.rival_takes()
    await s.order("check", lock).answers("lost")
    await renewal.answers("error", "lost")


@rule(3)
async def a_shorter_ttl_that_was_answered_does_not_limit_a_longer_one(s: Stage) -> None:
    lock = await s.holding("resizable")
    await s.order("renew", lock, 20_000).answers("ok")
    await s.order("renew", lock, LONG).answers("ok")

    # A client that relied on only 20 seconds could hide that with further renewals.
    s.network.errors["RENEW"] = ["NOREPLICAS"] * 10_000
    await sleep(20)
    await s.holds_and_releases(lock)
