"""The recipes for blocking work under asyncio run one worker at a time, even if each request times out."""

import asyncio
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Event
from typing import Any

import pytest
import redislock

from kit.paths import ROOT
from kit.server import Server
from kit.waiting import until

# A user asks, and then reloads the page twice.
REQUESTS = 3

# What the pages warn of: the task holds the lock, and the thread does the work.
MISTAKE = """
async def export():
    async with redislock.asyncio.Redis(port=port) as client, client.lock("lock:export"):
        await asyncio.to_thread(write_files)

async def handle_request():
    await asyncio.wait_for(export(), timeout=600)
"""


class Work:
    """Blocking work that goes on until the test lets it end."""

    def __init__(self) -> None:
        self.may_end = Event()
        self.begun: list[object] = []

    def __call__(self, *_: object) -> None:
        self.begun.append(object())
        self.may_end.wait(120)


def recipe_on(page: str) -> str:
    """The page's example without its call, and with time limits that no busy machine reaches."""
    examples = re.findall(r"```python\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    [recipe] = [example for example in examples if "to_thread" in example]

    recipe = recipe.replace("asyncio.run(handle_request())", "").replace("Redis()", "Redis(port=port)")
    return re.sub(r"timeout=\d+", "timeout=600", recipe)


def workers_at_once(code: str) -> int:
    """Lets each request time out as soon as it works or waits. Returns how many of them then work."""
    work = Work()

    with Server() as server, redislock.Redis(port=server.port) as client, ThreadPoolExecutor(REQUESTS + 1) as threads:
        names: dict[str, Any] = {"asyncio": asyncio, "redislock": redislock, "client": client, "port": server.port}
        names |= {"write_files": work, "print": work}
        exec(code, names)

        def arrived() -> int:
            return len(work.begun) + int(server.info()["lock_waiters"])

        async def time_out(number: int) -> None:
            with suppress(TimeoutError):
                async with asyncio.timeout(None) as limit, asyncio.TaskGroup() as tasks:
                    tasks.create_task(names["handle_request"]())
                    await asyncio.to_thread(until, lambda: arrived() == number, "the request works or waits", 60)
                    limit.reschedule(0)

            assert limit.expired()

        async def send_requests() -> int:
            asyncio.get_running_loop().set_default_executor(threads)

            try:
                for number in range(1, REQUESTS + 1):
                    await time_out(number)
                return len(work.begun)
            finally:
                work.may_end.set()

        at_once = asyncio.run(send_requests())

        assert len(work.begun) == REQUESTS, "each request has had its turn"
        assert not client.exists("lock:export")

    return at_once


@pytest.mark.parametrize("page", ["docs/guarantees.md", "clients/python/README.md"])
def test_a_thread_that_holds_the_lock_works_alone(page: str) -> None:
    assert workers_at_once(recipe_on(page)) == 1


def test_threads_work_at_once_if_their_tasks_hold_the_lock() -> None:
    assert workers_at_once(MISTAKE) == REQUESTS
