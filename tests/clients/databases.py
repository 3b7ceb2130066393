"""Each connection of a client must use the application's database and key prefix, or it locks another key."""

from registry import rule
from stage import LeftOut, Stage, until

from kit.aio import ask, info

DATABASE = 3
PREFIX = "app:"
WAYS_TO_WAIT = ["mailbox", "blocking", "session"]


async def select_database(s: Stage) -> None:
    await s.connect(f"db={DATABASE}")
    s.database = DATABASE


async def competes_with_the_rival(s: Stage, name: str, way: str) -> None:
    """The lock that the application calls `name` must be the key of the stage, also on a new connection."""
    options = ["session"] if way == "session" else []
    if way == "blocking":
        s.needs("blocking-wait")
        s.network.errors["LOCK.NEXT"] = ["NOPERM"] * 10_000

    await s.rival_takes()
    await s.acquire(*options, key=name, wait=0).answers("refused")

    lock = s.acquire(*options, key=name)
    await until(s.waiters, lambda queue: queue or lock.done())
    assert not lock.done(), f"the rival holds the lock, but the client says {lock.result()}"

    await s.rival_releases()
    await lock.answers("granted")

    if way != "session":
        s.network.cut()
    await s.order("renew", lock).answers("ok")
    await s.holds_and_releases(lock)


@rule(9, *WAYS_TO_WAIT)
async def a_lock_is_in_the_database_of_the_application(s: Stage, way: str) -> None:
    await select_database(s)
    await competes_with_the_rival(s, s.key, way)


@rule(9, *WAYS_TO_WAIT)
async def a_lock_has_the_key_prefix_of_the_application(s: Stage, way: str) -> None:
    await s.connect(f"prefix={PREFIX}")
    name = s.key
    s.key = PREFIX + name

    await competes_with_the_rival(s, name, way)


@rule(9)
async def a_guarded_write_is_in_the_database_of_the_application(s: Stage) -> None:
    if (await info(s.network.server, "redis_version", "server")).startswith("6."):
        raise LeftOut("LOCK.GUARD")

    await select_database(s)
    lock = await s.holding()
    counter = f"{s.key}:count"

    await s.order("guard", lock, counter).answers("ok")
    assert await ask(s.network.server, "GET", counter, database=DATABASE) == "1"
