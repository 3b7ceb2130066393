"""An outcome in a mailbox is a grant only if it has a token, and only for the request that it belongs to."""

import asyncio

from registry import rule
from stage import Stage, until

# The fields after the id, in Lua. The first outcome is valid, and shows that the client reads what the proxy makes up.
OUTCOMES = {
    "token": "'granted', 7, 1, 30000",
    "zero": "'granted', 0, 1, 30000",
    "text": "'granted', 'QUEUED', 1, 30000",
    "unknown-type": "'queued', 7, 1, 30000",
}


def latest_via(s: Stage) -> tuple[str, str]:
    """The mailbox and the id of the latest request with VIA."""
    request = s.network.latest["VIA"]
    position = [word.upper() for word in request].index("VIA")
    return request[position + 1], request[position + 2]


@rule(3, *OUTCOMES)
async def only_a_token_in_an_outcome_is_a_grant(s: Stage, outcome: str) -> None:
    await s.rival_takes()
    lock = s.acquire(ttl=30_000)
    await until(s.waiters, bool)

    mailbox, request_id = latest_via(s)
    entry = f"{{{request_id}, {OUTCOMES[outcome]}}}"
    s.network.replies["READ"] = [f"{{'{mailbox}', 0, {{{entry}}}}}"]
    (await lock.reaches(s.network.hold("replies", "READ"))).resume()

    if outcome == "token":
        assert await lock.answers("granted") == "granted 7"
        return

    # A client may report the error, or go on waiting.
    await asyncio.wait([lock], timeout=2)
    if lock.done():
        await lock.answers("error")
        return

    await s.rival_releases()
    if (await lock.answers("granted", "error")).startswith("granted"):
        await s.holds_and_releases(lock)


@rule(2, alone=True)
async def the_outcome_of_a_cancelled_request_does_not_grant_the_next_one(s: Stage) -> None:
    s.needs("cancel")
    cancelled = await s.waiting("cancellable")

    # The grant is on its way to the client when that gives up.
    reader = await cancelled.reaches(s.network.hold("replies", "READ"))
    await s.rival_releases()
    s.order("cancel", cancelled)
    await cancelled.answers("cancelled")
    await s.rival_takes()

    # No renewal follows a grant for this ttl, so the client has only the outcome to go by.
    caught = s.network.hold("replies", "WAIT")
    lock = s.acquire(ttl=30_000)
    (await lock.reaches(caught)).resume()
    reader.resume()

    await until(s.waiters, lambda queue: queue or lock.done())
    assert not lock.done(), f"the rival holds the lock, but the client says {lock.result()}"

    await s.rival_releases()
    await s.holds_and_releases(lock)


@rule(2)
async def a_request_after_an_outcome_has_a_new_id(s: Stage) -> None:
    lock = await s.waiting()
    [waiter] = await s.waiters()
    first = latest_via(s)

    # This gives the client the outcome REPLACED, so it asks again.
    await s.ask("LOCK.REENTER", waiter["owner"], 30_000, "HOLD", 1, "WAIT", 1)
    await until(s.waiters, lambda queue: queue and latest_via(s) != first)

    await s.rival_releases()
    await s.holds_and_releases(lock)
