"""A renewal or a release runs when the application has moved on. It must not end a lease that the holder relies on."""

import asyncio
from asyncio import sleep

from registry import rule
from stage import LONG, Order, Stage, until

from kit.network import Link

# In milliseconds. A waiter asks for at most 30 seconds, so it needs a renewal for this ttl.
SHORT = 31_000
CAUSES = ["by-hand", "after-a-wait", "in-a-takeover"]


async def holding_with_a_late_renewal(s: Stage, cause: str, trouble: str) -> tuple[Order, Link]:
    """Gives a lock, and a link that has broken for the client. That link still holds back a renewal for SHORT."""
    if cause == "by-hand":
        lock = await s.holding("resizable")
        caught = s.network.hold("requests", "RENEW")
        call = s.order("renew", lock, SHORT)
    elif cause == "after-a-wait":
        await s.rival_takes()
        caught = s.network.hold("requests", "RENEW")
        lock = call = s.acquire("resizable", ttl=SHORT)
        await until(s.waiters, bool)
        await s.rival_releases()
    else:
        s.needs("takeover-deadline")
        caught = s.network.hold("requests", "RENEW")
        lock = call = await s.taking_over("resizable", ttl=SHORT)

    late = await call.reaches(caught)
    if trouble == "silent":
        # A client with a timeout gives the link up by itself.
        await asyncio.wait([call], timeout=10)

    late.cut()

    # The application may also get an error for its renewal. It still holds the lock then.
    await call.answers("granted", "ok", "error")
    await lock.answers("granted")
    return lock, late


async def relies_on_no_more_than_the_late_renewal(s: Stage, lock: Order, late: Link) -> None:
    """Delivers the late renewal to a lease that was renewed for LONG."""
    await s.order("check", lock).answers("ok")
    assert await s.ask("PTTL") > 2 * SHORT, "the client has not asked for the longer ttl"

    # A further renewal would repair the lease, and hide what the client relies on.
    s.network.errors["RENEW"] = ["NOREPLICAS"] * 10_000
    late.resume()
    await late.ended.wait()

    # The late renewal is harmless if it has GT, or if the client has gone on with a new owner.
    if await s.ask("PTTL") > 2 * SHORT:
        await s.holds_and_releases(lock)
        return

    await s.rival_takes()
    await s.order("check", lock).answers("lost")


@rule(3, *(f"{cause} {trouble}" for cause in CAUSES for trouble in ("cut", "silent")))
async def a_late_short_renewal_ends_no_lease_that_the_holder_relies_on(s: Stage, cause: str, trouble: str) -> None:
    if trouble == "silent":
        await s.connect("retry_for=25000")

    lock, late = await holding_with_a_late_renewal(s, cause, trouble)
    await s.order("renew", lock, LONG).answers("ok")
    await relies_on_no_more_than_the_late_renewal(s, lock, late)


@rule(3, "last", "followed")
async def the_shorter_of_two_unanswered_renewals_counts(s: Stage, position: str) -> None:
    await s.connect("retry_for=25000")
    lock, late = await holding_with_a_late_renewal(s, "by-hand", "cut")

    # The first copy of the long renewal gets no reply either.
    s.network.resets["RENEW"] = 1
    await s.order("renew", lock, LONG).answers("ok")
    if position == "followed":
        await s.order("renew", lock, LONG).answers("ok")

    await relies_on_no_more_than_the_late_renewal(s, lock, late)


@rule(6, "away", "NOREPLICAS")
async def the_release_of_an_extended_lease_outlasts_its_first_ttl(s: Stage, trouble: str) -> None:
    s.needs("background")
    lock = await s.holding("resizable", ttl=10_000)
    await s.order("renew", lock, LONG).answers("ok")

    if trouble == "away":
        s.network.go_away()
    else:
        s.network.errors["RELEASE"] = [trouble] * 10_000
    await s.order("release", lock).answers("ok", "error")
    await sleep(12)

    s.network.errors.clear()
    s.network.resume()
    await s.is_free()


@rule(6, "generated-owner error", "same-owner error", "same-owner reset")
async def a_failed_release_does_not_end_the_next_lease(s: Stage, owner: str, failure: str) -> None:
    options = [f"owner=worker-of-{s.key}"] if owner == "same-owner" else []
    earlier = [await s.holding(*options, key=key) for key in (s.key, s.second_key)]

    if failure == "error":
        s.network.errors["RELEASE"] = ["LOADING"] * 10_000
    else:
        s.network.resets["RELEASE"] = 10_000
    await asyncio.gather(*(s.order("release", lock).answers("ok", "error") for lock in earlier))

    # This stands for the expiry of the first lease.
    await s.ask("LOCK.BREAK")
    lock = s.acquire(*options)

    # A client may also hold the request back until its release has succeeded.
    await asyncio.wait([lock], timeout=3)
    s.network.errors.clear()
    s.network.resets.clear()
    await lock.answers("granted")

    # The release of the other key must go on. That of the first key would be due at about the same time.
    if s.supported("background"):
        await s.is_free(s.second_key)
    await sleep(5)

    assert await s.holders(), "a repeated release has ended the next lease"
    await s.holds_and_releases(lock)
