"""The scenarios of rule 8. The proxy answers plain renewals with QUARANTINE, and reclaims reach the real server."""

import asyncio
from asyncio import sleep

from registry import rule
from stage import BOUND, LONG, MayBeLate, Stage


def begin_quarantine(s: Stage) -> None:
    s.network.errors["RENEW"] = ["QUARANTINE"] * 10_000


@rule(8, "one-key", "two-keys")
async def a_holder_keeps_its_lock_through_a_quarantine(s: Stage, keys: str) -> None:
    lock = await s.holding_keys(keys, "renew")
    notice = s.order("watch", lock)
    begin_quarantine(s)

    # The lease of the grant is over after 30 seconds.
    await sleep(31)
    assert not notice.done(), "the client told of a loss"
    assert keys == "one-key" or await s.holders(s.second_key), "the second key has expired"

    await s.order("renew", lock).answers("ok")
    await s.holds_and_releases(lock)


@rule(8)
async def a_reclaim_that_gets_null_is_a_loss(s: Stage) -> None:
    lock = await s.holding()
    begin_quarantine(s)
    await s.ask("LOCK.BREAK")

    await s.order("renew", lock).answers("lost")
    await s.has_lost(lock)


@rule(8)
async def a_reclaim_that_is_refused_is_a_transient_error(s: Stage) -> None:
    lock = await s.holding()
    s.network.errors["RENEW"] = ["QUARANTINE"]
    s.network.replies["RECLAIM"] = ['{err = "QUARANTINE not now"}'] * 10_000

    await s.order("renew", lock).answers("ok")
    assert "RECLAIM" in s.network.seen, "the client does not reclaim"
    await s.holds_and_releases(lock)


@rule(8)
async def a_session_is_not_reclaimed(s: Stage) -> None:
    lock = await s.holding("session")
    s.network.errors["RENEW"] = ["QUARANTINE"]

    await s.order("renew", lock).answers("ok", "error", "lost")
    assert not s.network.errors["RENEW"], "the client has sent no renewal"
    assert "RECLAIM" not in s.network.seen, "the client reclaims a lease with SESSION"


@rule(8)
async def nothing_is_reclaimed_after_a_release_was_sent(s: Stage) -> None:
    lock = await s.holding("renew")
    begin_quarantine(s)
    renewal = await asyncio.wait_for(s.network.hold("replies", "RENEW"), BOUND)

    # The first release fails, so the client still has the lease in hand when it learns of the quarantine.
    s.network.errors["RELEASE"] = ["BUSY"]
    releasing = s.network.hold("replies", "RELEASE")
    release = s.order("release", lock)

    # A client may also send its release only when the renewal has ended.
    await asyncio.wait([releasing], timeout=2)
    was_sent = releasing.done()
    renewal.resume()
    await sleep(0.5)
    (await release.reaches(releasing)).resume()

    await release.answers("ok", "error")
    await s.is_free()
    assert not (was_sent and "RECLAIM" in s.network.seen), "the client reclaims a lease that it has released"


@rule(8)
async def a_reclaim_that_is_answered_after_the_deadline_does_not_count(s: Stage) -> None:
    lock = await s.holding(ttl=24_000)
    deadline = asyncio.create_task(sleep(24))
    begin_quarantine(s)

    # The new lease lasts well beyond the old deadline. The reply is held for 4 s, which is less than a client's
    # timeout: the shortest is Rust's, a quarter of the ttl.
    await sleep(20)
    caught = s.network.hold("replies", "RECLAIM")
    renewal = s.order("renew", lock)
    link = await renewal.reaches(caught)

    # A client may ask again on another connection. A reply that it got there in time would rightly count.
    s.network.errors["RECLAIM"] = ["QUARANTINE"] * 10_000

    await deadline
    link.resume()
    await renewal.answers("lost", "error")
    await s.order("check", lock).answers("lost")


@rule(8)
async def a_lease_that_was_taken_over_is_not_reclaimed(s: Stage) -> None:
    lock = await s.taking_over()
    await lock.answers("granted")
    s.network.errors["RENEW"] = ["QUARANTINE"]

    await s.order("renew", lock).answers("ok", "error")
    assert not s.network.errors["RENEW"], "the client has sent no renewal"
    assert "RECLAIM" not in s.network.seen, "the client reclaims a lease that another process may have released"

    await s.order("renew", lock).answers("ok")
    await s.order("release", lock).answers("ok")
    await s.is_free()


@rule(8)
async def nothing_is_reclaimed_after_the_deadline(s: Stage) -> None:
    """The renewal is sent before the deadline, and its QUARANTINE arrives afterwards."""
    s.network.errors["RENEW"] = ["QUARANTINE"] + ["NOREPLICAS"] * 10_000
    caught = s.network.hold("replies", "RENEW")

    # Some clients wait for a reply for only two seconds. On a slow machine, so late a renewal can miss the lease.
    for seconds_left in (1.5, 6):
        lock = await s.holding(ttl=12_000)
        await sleep(12 - seconds_left)
        renewal = s.order("renew", lock)
        await sleep(seconds_left)

        if caught.done():
            break
    else:
        raise MayBeLate("the client has sent no renewal")

    caught.result().resume()
    await renewal.answers("lost", "error")
    await sleep(1)
    assert "RECLAIM" not in s.network.seen, "the client reclaims a lease that has expired"


@rule(8)
async def nothing_is_reclaimed_once_an_unanswered_renewal_may_have_ended_the_lease(s: Stage) -> None:
    # With this, the client may still be repeating its renewal when the quarantine begins.
    if s.supported("retry_for"):
        await s.connect("retry_for=20000")

    lock = await s.holding("resizable")
    caught = s.network.hold("requests", "RENEW")
    renewal = s.order("renew", lock, 10_000)

    # The server never gets this renewal, so it would accept a reclaim. The client can't know that.
    link = await renewal.reaches(caught)
    s.network.errors["RENEW"] = ["NOREPLICAS"] * 10_000
    link.cut()
    await sleep(10)

    begin_quarantine(s)
    await renewal.answers("ok", "lost", "error")
    await s.order("renew", lock, LONG).answers("ok", "lost", "error")
    assert "RECLAIM" not in s.network.seen, "the client reclaims a lease that may have expired"
    await s.order("check", lock).answers("lost")
