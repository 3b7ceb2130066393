"""A lock on two keys, of which one is harmed. Each has its turn, since a client may look at only one reply."""

from registry import rule
from stage import Stage, until

from kit.aio import ask

POSITIONS = ["first", "second"]
LOSSES = ["broken renew", "broken owned", "broken release", "overwritten renew", "overwritten release"]


def harmed_and_other(s: Stage, position: str) -> tuple[str, str]:
    return (s.key, s.second_key) if position == "first" else (s.second_key, s.key)


@rule(4, *POSITIONS)
async def a_lower_token_for_one_of_two_keys_is_a_loss(s: Stage, position: str) -> None:
    lock = await s.holding_keys("two-keys")
    lower = lock.fence - 1
    first, second = (lower, lock.fence) if position == "first" else (lock.fence, lower)
    s.network.replies["RENEW"] = [f"{{{first}, {second}}}"]

    await s.order("renew", lock).answers("lost")
    await s.knows_of_loss(lock)


@rule(4, *(f"{loss} {position}" for loss in LOSSES for position in POSITIONS))
async def two_keys_are_lost_with_one_and_the_other_is_released(s: Stage, fate: str, call: str, position: str) -> None:
    lock = await s.holding_keys("two-keys")
    harmed, other = harmed_and_other(s, position)
    if fate == "broken":
        await ask(s.network.server, "LOCK.BREAK", harmed)
    else:
        await ask(s.network.server, "SET", harmed, "text")

    await s.order(call, lock).answers("lost")
    if call != "release":
        await s.has_lost(lock)
    await s.is_free(other)


@rule(5, "intact", "broken first", "broken second")
async def held_counts_only_if_the_owner_has_both_keys(s: Stage, fate: str, position: str = "") -> None:
    caught = s.network.hold("replies", "TAKE")
    lock = s.acquire(f"also={s.second_key}")
    await until(s.holders, bool)

    if fate == "broken":
        harmed, _ = harmed_and_other(s, position)
        await ask(s.network.server, "LOCK.BREAK", harmed)
    (await caught).cut()

    await lock.answers("granted")
    for key in (s.key, s.second_key):
        assert [it["fence"] for it in await s.holders(key)] == [lock.fence], f"the client lacks {key}"

    await s.holds_and_releases(lock)
    await s.is_free(s.second_key)
