"""An application that shares the servers, knows nothing of locks, and must lose no acknowledged write."""

import asyncio
import itertools
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from groups import Deployment, key_in
from nodes import Node, until
from sender import Sender

from kit.writes import PAUSE_SECONDS, Ledger, missing


class OtherApplication(Ledger):
    """Adds ten numbers a second to a set. It stays with its server until a write fails."""

    def __init__(self, deployment: Deployment, slot: int) -> None:
        super().__init__()
        self.key = key_in(slot, f"customers:{uuid.uuid4()}")
        self._deployment = deployment

    async def run(self) -> None:
        sender = Sender(self._deployment, self.key)

        for number in itertools.count():
            await sender.send("SADD", number)
            self.record(number)
            await asyncio.sleep(PAUSE_SECONDS)

    async def goes_on(self) -> None:
        before = len(self.acknowledged)

        async def has_written() -> bool:
            return len(self.acknowledged) > before

        await until("the other application writes", has_written, PAUSE_SECONDS)

    async def has_lost_nothing(self) -> None:
        await self.goes_on()

        numbers = self.numbers()
        lost = missing(numbers, await Sender(self._deployment, self.key).send("SMEMBERS"))
        assert not lost, f"{len(lost)} acknowledged writes are lost: {lost}"


@asynccontextmanager
async def beside_other_applications(deployment: Deployment) -> AsyncIterator[list[OtherApplication]]:
    """Runs one on each shard. Fails if one loses an acknowledged write within the block, or gets a lasting error."""
    applications = [OtherApplication(deployment, slot) for slot in deployment.slots]
    tasks = [asyncio.create_task(application.run()) for application in applications]

    try:
        for application in applications:
            await application.goes_on()

        yield applications

        for application in applications:
            await application.has_lost_nothing()
    finally:
        for task in tasks:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task


async def pause_until_replicated(primary: Node, replica: Node) -> None:
    """Prepares a crash. Any crash can lose the last writes. That is not our doing, so here the replica has them all."""
    await primary.ask("CLIENT", "PAUSE", 600_000, "WRITE")
    written = int((await primary.info())["master_repl_offset"])

    async def has_caught_up() -> bool:
        return int((await replica.info())["master_repl_offset"]) >= written

    await until("the replica has all writes", has_caught_up)
