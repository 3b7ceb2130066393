"""Short jobs behind a proxy that limits the rate of connections, as in docs/libraries.md.

The jobs need 3.5 of the 5 connections that the proxy accepts each second. While the server stalls, they open further
ones. If those are too many, the proxy's queue gets so long that all later jobs do the same, and it never drains.
"""

import asyncio
import signal

import pytest
from groups import SingleServer
from nodes import BOUND, PASSWORD, Outcome, Site, run

from kit.haproxy import haproxy
from kit.paths import MODULE, TOOL

JOBS_PER_SECOND = 3.5
JOBS_DURING_THE_STALL = 42
"""Those of 12 seconds. Counting jobs keeps a busy machine from making the proxy's queue longer."""
SUCCESSES_IN_A_ROW = 20
"""Single jobs get through even while the queue stays full."""


class Jobs:
    """Starts `redislock exec -n` at a steady rate, each time for another key."""

    def __init__(self, port: int, tasks: asyncio.TaskGroup) -> None:
        self._tool = (TOOL, "--node", f"127.0.0.1:{port}")
        self._tasks = tasks
        self._started: list[asyncio.Task[Outcome]] = []

    async def start_one(self) -> None:
        """Starts a job, and waits until the next one is due."""
        job = run(*self._tool, "exec", "-n", "--key", f"job:{len(self._started)}", "true", REDISCLI_AUTH=PASSWORD)
        self._started.append(self._tasks.create_task(job))

        await asyncio.sleep(1 / JOBS_PER_SECOND)

    async def succeed_steadily(self) -> None:
        """Goes on starting jobs until enough of these succeed in a row."""
        first = len(self._started)

        for _ in range(int(BOUND * JOBS_PER_SECOND)):
            await self.start_one()

            statuses = [job.result().status for job in self._started[first:] if job.done()]
            if statuses[-SUCCESSES_IN_A_ROW:] == [0] * SUCCESSES_IN_A_ROW:
                return

        raise AssertionError(f"only {statuses.count(0)} of {len(statuses)} jobs have succeeded")


@pytest.mark.slow
async def test_jobs_recover_after_a_stall_behind_a_rate_limit(site: Site) -> None:
    node = await SingleServer(site, str(MODULE)).add_server()
    port = site.cleanup.enter_context(haproxy("rate-limit sessions 5", f"server primary {node.address}"))

    async with asyncio.TaskGroup() as tasks:
        jobs = Jobs(port, tasks)
        await jobs.succeed_steadily()

        node.server.process.send_signal(signal.SIGSTOP)
        for _ in range(JOBS_DURING_THE_STALL):
            await jobs.start_one()
        node.server.process.send_signal(signal.SIGCONT)

        await jobs.succeed_steadily()
