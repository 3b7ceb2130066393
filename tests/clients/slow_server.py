"""A server that answers every command, but late, because another client's commands are slow."""

import asyncio
import time
from contextlib import closing

from registry import shared_deployment
from stage import MayBeLate, Order, Stage, each

from kit.aio import ask, read, start
from kit.paths import is_redis_6
from kit.resp import encode

# In seconds. A round trip takes two such commands, so the 20 s from a renewal's due time to the lease's end have 28.
SLOW_COMMAND = 0.35
# That is too many for a client that sends up to 16 renewals in each round trip.
LOCKS = 600
# A blocking client needs a thread for each request that is under way.
REQUESTS_AT_ONCE = 50
# In seconds. A lease that is not renewed has ended after this time.
ABOVE_TTL = 32


def allowing_debug(server_name: str) -> list[str]:
    """The options with which this server accepts DEBUG."""
    return [] if is_redis_6(server_name) else ["--enable-debug-command", "yes"]


async def slow_down(server: int, seconds: float) -> None:
    """Puts one slow command into each turn of the server's event loop."""
    end = time.monotonic() + seconds
    slow_command = encode("DEBUG", "SLEEP", SLOW_COMMAND)
    replies, commands = await asyncio.open_connection("127.0.0.1", server)

    with closing(commands):
        commands.write(slow_command)

        # Each command is sent while the previous one runs. In a gap, a client could make many quick round trips.
        while time.monotonic() < end:
            await asyncio.sleep(SLOW_COMMAND / 2)
            commands.write(slow_command)
            await read(replies)


@shared_deployment()
async def many_locks_are_kept_on_a_slow_server(stages: list[Stage]) -> None:
    name = stages[0].server_name
    locks: dict[Stage, dict[str, Order]] = {stage: {} for stage in stages}

    async def takes_locks(s: Stage) -> None:
        s.needs("background")
        await s.connect_directly(server, kind="defaults")

        while len(locks[s]) < LOCKS:
            keys = [s.new_key() for _ in range(REQUESTS_AT_ONCE)]
            locks[s] |= {key: s.acquire("renew", key=key) for key in keys}

            for key in keys:
                await locks[s][key].answers("granted")

    async def keeps_its_locks(s: Stage) -> None:
        checks = [s.order("check", lock) for lock in locks[s].values()]
        beliefs = [await check.answers("ok", "lost") for check in checks]
        kept = min(beliefs.count("ok"), await ask(server, "EXISTS", *locks[s]))

        if kept < LOCKS:
            raise MayBeLate(f"the client has kept only {kept} of {LOCKS} locks")

    async with start(name, *allowing_debug(name)) as server:
        await each(stages, takes_locks)
        if all(stage.failure for stage in stages):
            return

        await slow_down(server, ABOVE_TTL)
        await each(stages, keeps_its_locks)
