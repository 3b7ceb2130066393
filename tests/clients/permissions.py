"""All drivers go through one failover as the users that docs/access.md prints for servers and Sentinels."""

import asyncio
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from typing import Any

from registry import shared_deployment
from silence import others
from stage import Order, Stage, each, fields, until

from kit.aio import ask, info, running
from kit.resp import Connection, ServerError
from kit.server import Server
from kit.users import printed_permissions, printed_user

ADMIN_PASSWORD = "a-sentinel-password"
# Redis libraries send these commands to describe themselves or to probe the server, and ignore a refusal.
OPTIONAL_COMMANDS = {"client", "client|setinfo", "client|setname", "client|maint_notifications"}


async def ask_sentinel(sentinel: Server, *command: object) -> Any:
    """Sends one command with the Sentinels' own password."""

    def call() -> Any:
        with closing(Connection(sentinel.port)) as connection:
            connection.call("AUTH", ADMIN_PASSWORD)
            return connection.call(*command)

    return await asyncio.to_thread(call)


async def view_of(sentinel: Server) -> dict[str, Any]:
    return fields(await ask_sentinel(sentinel, "SENTINEL", "MASTER", "locks"))


async def start_sentinels(servers: AsyncExitStack, version: str, primary: Server) -> list[Server]:
    """Starts three Sentinels that refuse clients without a login, and waits until they know the whole group."""
    config = f"""
        requirepass {ADMIN_PASSWORD}
        sentinel monitor locks 127.0.0.1 {primary.port} 2
        {printed_user("finder").line}
    """
    sentinels = [Server(version, config=config, is_sentinel=True) for _ in range(3)]

    for sentinel in sentinels:
        await servers.enter_async_context(running(sentinel))

        # After a stall of 2 s, a Sentinel would do nothing for 30 s. Redis 6.2 can't change that.
        with suppress(ServerError):
            await ask_sentinel(sentinel, "SENTINEL", "DEBUG", "tilt-trigger", 60_000)

    for sentinel in sentinels:
        await until(partial(view_of, sentinel), lambda view: view["num-other-sentinels"] == "2")
    return sentinels


async def replace_crashed_primary(sentinels: list[Server], replica: Server) -> None:
    """Asks for the failover, which saves the wait for a timeout that a busy machine can't trigger by accident."""

    async def is_accepted() -> bool:
        with suppress(ServerError):
            return bool(await ask_sentinel(sentinels[0], "SENTINEL", "FAILOVER", "locks"))
        return False

    await until(is_accepted, bool)
    for sentinel in sentinels:
        await until(partial(view_of, sentinel), lambda view: int(view["port"]) == replica.port)


async def refusals_of(sentinel: Server) -> set[str]:
    """The commands and channels that this Sentinel has refused."""
    return {fields(entry)["object"] for entry in await ask_sentinel(sentinel, "ACL", "LOG", 1000)}


async def lock_several_keys(s: Stage) -> None:
    if not s.supported("also"):
        return

    lock = await s.holding(f"also={s.key}:second")
    await s.order("renew", lock).answers("ok")
    await s.order("release", lock).answers("ok")


async def write_under_a_lock(s: Stage) -> None:
    """LOCK.GUARD needs Redis 7.0."""
    version = await info(s.network.server, "redis_version")
    if not s.supported("guard") or version.startswith("6."):
        return

    lock = await s.holding()
    await s.order("guard", lock, f"{s.key}:count").answers("ok")
    await s.order("release", lock).answers("ok")


@shared_deployment()
async def the_users_of_the_manual_hold_and_wait_through_a_failover(stages: list[Stage]) -> None:
    version = stages[0].server_name
    application = printed_user("orders")
    holders: dict[Stage, Order] = {}
    waiters: dict[Stage, Order] = {}

    # A driver that did not log in would be the default user, and get no lock.
    users = f"{application.line}\nuser default on nopass ~* &* +@all -lock.acquire -lock.reenter"

    async with AsyncExitStack() as servers:
        old = await servers.enter_async_context(running(Server(version, config=users)))
        follows = f"{users}\nreplicaof 127.0.0.1 {old.port}"
        new = await servers.enter_async_context(running(Server(version, config=follows)))
        await until(lambda: ask(new.port, "ROLE"), lambda role: "connected" in role)

        sentinels = await start_sentinels(servers, version, old)
        first, *rest = [sentinel.port for sentinel in sentinels]
        logins = f"login={application.login} sentinel_login={printed_user('finder').login}"

        async def hold_and_wait(s: Stage) -> None:
            s.needs("login")
            s.key = f"lock:{s.key}"
            await s.connect_directly(old.port, address=first, kind=f"sentinel=locks {others(rest)} {logins}")

            holders[s] = await s.holding()
            waiters[s] = s.acquire()
            await until(s.waiters, bool)
            await until(lambda: ask(new.port, "EXISTS", s.key), bool)

        async def hand_over(s: Stage) -> None:
            s.network.server = new.port
            await until(s.waiters, bool)

            await s.order("renew", holders[s]).answers("ok")
            if s.supported("holders"):
                await s.order("holders", s.port, s.key).answers("held")
            await s.order("release", holders[s]).answers("ok")
            await s.holds_and_releases(waiters[s])

        await each(stages, hold_and_wait)
        old.kill()
        await replace_crashed_primary(sentinels, new)
        await each(stages, hand_over)

        allow = partial(ask, new.port, "ACL", "SETUSER", application.name)
        await allow(*printed_permissions("several keys"))
        await each(stages, lock_several_keys)

        await allow(*printed_permissions("guarded commands"), "+incr")
        await each(stages, write_under_a_lock)

        # A library that may not subscribe can still pass the steps above, but it notices a failover later.
        for sentinel in sentinels:
            refused = await refusals_of(sentinel) - OPTIONAL_COMMANDS
            assert not refused, f"a Sentinel has refused {sorted(refused)} to one of the drivers"
