"""The users of a deployment during a procedure: long holders, and a stream of short locks on each shard."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from subprocess import PIPE

from groups import Deployment, key_in
from nodes import BOUND, NO_ANSWER, Node, fields, until
from other_application import beside_other_applications
from sender import Sender

from kit.resp import ServerError

TTL = 30_000
LOCK = key_in(0, "order")
HOLDERS_PER_SHARD = 2
LOCK_LOST = 76
"""An exit status of `redislock exec`."""


async def answer_to(owner: str, server: Node) -> str:
    """Asks for `LOCK`. Returns "granted", "refused" or the code of the error."""
    try:
        token = await server.ask("LOCK.ACQUIRE", LOCK, owner, TTL)
    except ServerError as error:
        return str(error).split()[0]

    return "granted" if token else "refused"


async def begins_a_quarantine(server: Node) -> None:
    """Waits for the quarantine, and fails if the rival Ben gets any other answer than a lack of replicas before it."""

    async def is_in_quarantine() -> bool:
        answer = await answer_to("ben", server)
        assert answer in ("NOREPLICAS", "QUARANTINE"), answer
        return answer == "QUARANTINE"

    await until("the quarantine begins", is_in_quarantine)


@asynccontextmanager
async def beside_rivals(deployment: Deployment) -> AsyncIterator[None]:
    """Asks each server for `LOCK` again and again, whatever its role. Fails if one grants it within the block."""
    answers: set[str] = set()

    async def keep_asking(server: Node) -> None:
        while True:
            with suppress(*NO_ANSWER):
                answers.add(await answer_to("ben", server))
            await asyncio.sleep(0.05)

    async with asyncio.TaskGroup() as tasks:
        rivals = [tasks.create_task(keep_asking(server)) for server in deployment.servers]
        yield

        for rival in rivals:
            rival.cancel()

    assert "refused" in answers, answers
    assert "granted" not in answers, answers


class LongHolder:
    """`redislock exec`, with a command that runs until its input ends."""

    def __init__(self, deployment: Deployment, key: str, process: asyncio.subprocess.Process) -> None:
        self._deployment = deployment
        self._key = key
        self._process = process

    @classmethod
    async def start(cls, deployment: Deployment, key: str, ttl: int = TTL) -> LongHolder:
        options = ["--node-timeout", "5s", "--key", key, "--ttl", f"{ttl}ms", "--wait", f"{BOUND}s"]
        command = [*deployment.tool(), "exec", *options, "sh", "-c", "echo held; exec cat"]
        environment = os.environ | {"REDISCLI_AUTH": deployment.site.password}
        process = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=PIPE, env=environment)

        holder = cls(deployment, key, process)
        deployment.site.cleanup.push_async_callback(holder._kill)

        assert process.stdout
        assert await process.stdout.readline() == b"held\n", await process.communicate()
        return holder

    async def _kill(self) -> None:
        with suppress(ProcessLookupError):
            self._process.kill()
        await self._process.communicate(b"")

    async def _time_left(self) -> int:
        primary = await self._deployment.primary_of(self._key)
        lock = await primary.ask("LOCK.INFO", self._key)
        assert lock, f"{self._key} is not held any more"

        return int(fields(fields(lock)["holders"][0])["ttl"])

    async def renews(self) -> None:
        """Waits for the next renewal."""
        least = TTL

        async def has_renewed() -> bool:
            nonlocal least
            assert self._process.returncode is None, await self._process.communicate()

            left = await self._time_left()
            least = min(least, left)
            return left > least + 1000

        await until(f"{self._key} is renewed", has_renewed, pause=1)

    async def finishes(self) -> None:
        """The tool exits with 0 only if it has held the lock all the time."""
        assert self._process.stdin
        self._process.stdin.close()

        _, errors = await self._process.communicate()
        assert self._process.returncode == 0, f"{self._key}: {errors.decode()}"

    async def loses_its_lock(self) -> None:
        """Waits until the tool has ended its command for that reason."""
        assert await self._process.wait() == LOCK_LOST


class ShortLocks:
    """Takes, renews and releases one key again and again, with plain commands."""

    def __init__(self, deployment: Deployment, key: str) -> None:
        self._key = key
        self._sender = Sender(deployment, key)
        self.completed = 0
        self.quarantine_errors = 0
        self.faults: list[str] = []

    async def run(self) -> None:
        last_token = 0

        while True:
            await asyncio.sleep(0.2)

            try:
                # LOCK.REENTER with HOLD can be repeated after a lost reply.
                grant = await self._sender.send("LOCK.REENTER", "short", TTL, "HOLD", 1)
                renewed = await self._sender.send("LOCK.RENEW", "short", TTL)
                await self._sender.send("LOCK.RELEASE", "short", "ALL")
            except ServerError as error:
                if str(error).startswith("QUARANTINE"):
                    self.quarantine_errors += 1
                else:
                    self.faults.append(str(error))
                continue

            _, token = grant or (0, 0)
            if token <= last_token or renewed != token:
                self.faults.append(f"after the token {last_token}: granted {token}, renewed {renewed}")

            last_token = max(token, last_token)
            self.completed += 1

    async def go_on(self) -> None:
        """Waits for a whole further lock."""
        before = self.completed

        async def has_completed_one() -> bool:
            return self.completed > before + 1

        await until(f"{self._key} is granted", has_completed_one)


class Load:
    """All users of one deployment."""

    def __init__(self, holders: list[LongHolder], streams: list[ShortLocks]) -> None:
        self.holders = holders
        self.streams = streams

    async def holders_renew(self) -> None:
        await asyncio.gather(*(holder.renews() for holder in self.holders))

    async def short_locks_go_on(self) -> None:
        await asyncio.gather(*(stream.go_on() for stream in self.streams))


@asynccontextmanager
async def beside_lock_users(deployment: Deployment, *, allows_quarantine: bool = False) -> AsyncIterator[Load]:
    """Fails if a holder loses its lock within the block. Unless that is allowed, it also fails after a quarantine."""
    keys = [key_in(slot, f"long{number}") for slot in deployment.slots for number in range(HOLDERS_PER_SHARD)]
    holders = [await LongHolder.start(deployment, key) for key in keys]
    streams = [ShortLocks(deployment, key_in(slot, "short")) for slot in deployment.slots]
    load = Load(holders, streams)
    tasks = [asyncio.create_task(stream.run()) for stream in streams]

    try:
        await load.short_locks_go_on()
        yield load

        await load.holders_renew()
        if not allows_quarantine:
            assert not any(stream.quarantine_errors for stream in streams), "there was a quarantine"
            await load.short_locks_go_on()
            assert [stream.faults for stream in streams] == [[]] * len(streams), [it.faults for it in streams]

        await asyncio.gather(*(holder.finishes() for holder in holders))
    finally:
        for task in tasks:
            task.cancel()

        # A stream that has crashed says why.
        for task in tasks:
            with suppress(asyncio.CancelledError):
                await task


@asynccontextmanager
async def under_load(deployment: Deployment, *, allows_quarantine: bool = False) -> AsyncIterator[Load]:
    """As `beside_lock_users`, and it also fails if another application loses a write."""
    lock_users = beside_lock_users(deployment, allows_quarantine=allows_quarantine)

    async with beside_other_applications(deployment), lock_users as load:
        yield load
