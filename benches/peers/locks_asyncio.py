"""The contestants that use Python's asyncio: `locks_asyncio.py alone|many|hot NAME URL NUMBER`.

contestants.py starts it, and describes the orders. Each worker is a task, and makes a new lock for each `async with`.
"""

import asyncio
import sys
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any

import redis.asyncio
import redislock.asyncio
from locks import HOT_WORK, KEY, LEASE, LOCKS_PER_WORKER, client_of, say

# It takes the key.
NewLock = Callable[[str], AbstractAsyncContextManager[Any]]

CONTESTANTS: dict[str, Callable[[str], NewLock]] = {
    "redislock": lambda url: partial(client_of(url, redislock.asyncio.Redis).lock, ttl=LEASE),
    "redis-py": lambda url: partial(client_of(url, redis.asyncio.Redis).lock, timeout=LEASE),
}


async def next_order() -> list[float]:
    """Reads a line while the event loop goes on, as it would in an application. The result is empty at the end."""
    line = await asyncio.to_thread(sys.stdin.readline)
    return [float(word) for word in line.split()]


async def alone(new_lock: NewLock) -> None:
    say([])

    while order := await next_order():
        count, seconds = order
        end = time.perf_counter() + seconds
        pairs: list[float] = []

        while len(pairs) < count and (start := time.perf_counter()) < end:
            async with new_lock(KEY):
                pass
            pairs.append((time.perf_counter() - start) * 1e6)

        say(pairs)


async def many(new_lock: NewLock, workers: int) -> None:
    say([])

    async def work(key: str) -> None:
        for _ in range(LOCKS_PER_WORKER):
            async with new_lock(key):
                pass

    while order := await next_order():
        count, seconds = order
        end = time.perf_counter() + seconds
        times: list[float] = []

        while len(times) < count and (start := time.perf_counter()) < end:
            await asyncio.gather(*(work(f"free:{worker}") for worker in range(workers)))
            times.append((time.perf_counter() - start) * 1e6 / (workers * LOCKS_PER_WORKER))

        say(times)


async def hot(new_lock: NewLock, workers: int) -> None:
    say([])

    _, seconds = await next_order()
    end = time.perf_counter() + seconds
    waits: list[float] = []

    async def work() -> None:
        while (start := time.perf_counter()) < end:
            async with new_lock(KEY):
                waits.append((min(time.perf_counter(), end) - start) * 1e6)
                await asyncio.sleep(HOT_WORK)

    await asyncio.gather(*(work() for _ in range(workers)))

    say(waits)
    await next_order()


async def main() -> None:
    what, name, url, number = sys.argv[1:]
    new_lock = CONTESTANTS[name](url)

    match what:
        case "alone":
            await alone(new_lock)
        case "many":
            await many(new_lock, int(number))
        case "hot":
            await hot(new_lock, int(number))
        case _:
            sys.exit(f"unknown: {what}")


if __name__ == "__main__":
    asyncio.run(main())
