"""What a scenario works with: a driver, a network of its own, and a key of its own in a real server."""

import asyncio
import itertools
import os
import re
import signal
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from subprocess import PIPE
from typing import Any, TextIO

from kit.aio import ask, info
from kit.network import Link, Network
from kit.resp import ServerError

# How long the suite waits for what must happen soon, in seconds.
BOUND = 40
# A ttl or a wait that no scenario sees the end of, in milliseconds.
LONG = 600_000
UNLIMITED_WAITS = ["forever", "python", "symfony"]
OUTAGE_FEATURES = ["url", "few-retries", "no-queue", "timeout", "retry_for", "owned", "log", *UNLIMITED_WAITS]
# A driver has these features only if it says so. Add each new order or option here, so that existing drivers pass.
EXTRAS = {"db", "prefix", "owner", "resizable", "takeover", "login", "blocking-wait", *OUTAGE_FEATURES}
_numbers = itertools.count(1)


class MayBeLate(AssertionError):
    """A failure that a correct client can have when the machine stalls: it gave up, or it was too slow."""


class Inconclusive(AssertionError):
    """The servers were too slow for the promise that the scenario tests."""


class LeftOut(Exception):
    """The scenario needs a feature that the driver has said it lacks."""


class Order(asyncio.Future[str]):
    """An order that was sent. Its result is the answer."""

    number: int

    async def answers(self, *expected: str, within: float = BOUND) -> str:
        await asyncio.wait([self], timeout=within)
        answer = self.result() if self.done() else "no answer"
        if (word := answer.partition(" ")[0]) not in expected:
            failure = AssertionError if word in ("granted", "ok") else MayBeLate
            raise failure(f"expected {' or '.join(expected)}, got {answer}")
        return answer

    async def reaches(self, caught: asyncio.Future[Link]) -> Link:
        """Waits until the proxy catches a request of this order."""
        either: list[asyncio.Future[Any]] = [self, caught]
        await asyncio.wait(either, timeout=BOUND, return_when=asyncio.FIRST_COMPLETED)
        if not caught.done():
            raise MayBeLate(f"expected a request, got {self.result() if self.done() else 'none'}")
        return caught.result()

    @property
    def fence(self) -> int:
        """The token of an `acquire` that was granted."""
        return int(self.result().split()[1])


class Driver:
    """The process of a driver."""

    def __init__(self, process: asyncio.subprocess.Process, log_file: TextIO) -> None:
        self.lacks = set(EXTRAS)
        """Orders and options that the client does not have, or `background` for all work between its calls."""
        self.networks: list[Network] = []
        """Its proxies last as long as it runs: it keeps its clients, which must not reach another scenario's port."""
        self._process = process
        self._log_file = log_file
        self._log = ""
        self._orders: dict[str, Order] = {}
        self._listening = asyncio.create_task(self._listen())

    def runs(self) -> bool:
        return not self._listening.done()

    def learn_features(self, greeting: str) -> None:
        """Reads `with=` and `without=` in the answer to the first `connect`."""
        for word in greeting.split():
            name, _, features = word.partition("=")
            if name == "with":
                self.lacks -= set(features.split(","))
            elif name == "without":
                self.lacks |= set(features.split(","))

    def log(self) -> list[str]:
        """The lines of its standard error. After its end, those that were last read."""
        if not self._log_file.closed:
            self._log += self._log_file.read()
        return self._log.splitlines()

    def send(self, text: str) -> Order:
        assert self._process.stdin is not None
        assert self.runs(), "the driver has ended"
        order = Order()
        order.number = next(_numbers)
        self._orders[str(order.number)] = order
        self._process.stdin.write(f"{order.number} {text}\n".encode())
        return order

    def signal(self, number: int) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, number)

    async def _listen(self) -> None:
        assert self._process.stdout is not None
        async for line in self._process.stdout:
            number, _, answer = line.decode(errors="replace").strip().partition(" ")
            if number in self._orders:
                self._orders.pop(number).set_result(answer)
            else:
                print(f"a driver wrote a line that answers no order: {line!r}")
        for order in self._orders.values():
            order.set_result("nothing: the driver has ended")


@asynccontextmanager
async def drive(command: str) -> AsyncIterator[Driver]:
    with tempfile.NamedTemporaryFile(prefix="redislock-") as log, open(log.name, errors="replace") as reader:
        process = await asyncio.create_subprocess_shell(command, stdin=PIPE, stdout=PIPE, stderr=log, process_group=0)
        driver = Driver(process, reader)

        try:
            yield driver
        finally:
            lines = driver.log()
            if not driver.runs():
                print("a driver has ended after these lines:", *lines[-100:], sep="\n    ")
            driver.signal(signal.SIGKILL)
            await process.wait()

            for network in driver.networks:
                network.close()


def fields(flat: list[Any]) -> dict[str, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


async def until(look: Callable[[], Awaitable[Any]], wanted: Callable[[Any], object], within: float = BOUND) -> None:
    began = time.monotonic()
    while not wanted(seen := await look()):
        waited = time.monotonic() - began
        if waited >= within:
            raise MayBeLate(f"after {within} s the server still shows {seen}")
        await asyncio.sleep(min(0.02 + waited / 4, 1))


async def until_promoted(replica: int) -> None:
    """Waits until a failover has made this replica a primary."""

    async def role() -> str:
        try:
            return await info(replica, "role")
        except asyncio.IncompleteReadError, ConnectionResetError:
            # Sentinel sends CLIENT KILL with the promotion. A crashed server still fails the scenario, because it
            # refuses the next connection.
            return "a closed connection"

    await until(role, lambda seen: seen == "master")


async def end_first_quarantine(primary: int, replicas: int) -> None:
    """Waits until a new primary with the setting `replicas` has them all, and lets it grant."""

    async def grants() -> bool:
        with suppress(ServerError):
            await ask(primary, "LOCK.QUARANTINE", "END")
            return bool(await ask(primary, "LOCK.REENTER", "{a}first", "suite", 1000))
        return False

    await until(lambda: ask(primary, "INFO", "replication"), lambda text: text.count("state=online") == replicas)
    await until(grants, bool)


class Stage:
    """The rival is the suite itself: it talks to the server directly."""

    def __init__(self, driver: Driver, server_name: str, server: int) -> None:
        self.driver, self.server_name = driver, server_name
        self.key = self.new_key()
        self.second_key = f"{self.key}:second"
        self.database = 0
        """Where the rival locks, and where the stage looks for holders and waiters."""
        self.log: list[str] = []
        self.network = self._new_network(server)
        self.began = time.monotonic()
        self.failure: Exception | None = None

    def _new_network(self, server: int) -> Network:
        network = Network(server, self._note)
        self.driver.networks.append(network)
        return network

    def _note(self, text: str) -> None:
        self.log.append(f"{time.monotonic() - self.began:7.3f} {text}")

    async def connect(self, *options: str) -> str:
        self.port = await self.network.listen()
        return await self.order("connect", self.port, *options).answers("ok")

    async def connect_through_proxy(self, server: int) -> None:
        """Goes on with a new client, which has never seen another server."""
        self.network = self._new_network(server)
        await self.connect()

    async def connect_directly(self, server: int, address: int | None = None, kind: str | None = None) -> None:
        """Lets the client talk to this server without the proxy. `address` is the port of a Sentinel."""
        self.network.server = server
        self.port = address or server
        await self.order("connect", self.port, *([kind] if kind else [])).answers("ok")

    def needs(self, *features: str) -> None:
        """Leaves the scenario out if the driver lacks one of these. Each order does that for its own words."""
        if lacking := self.driver.lacks.intersection(features):
            raise LeftOut(", ".join(sorted(lacking)))

    def supported(self, *features: str) -> list[str]:
        return [feature for feature in features if feature not in self.driver.lacks]

    def new_key(self) -> str:
        return f"key:{next(_numbers)}"

    async def logged(self) -> list[str]:
        """The lines of the driver's log that name the key."""
        names_key = re.compile(rf"{self.key}\b")
        return [line for line in self.driver.log() if names_key.search(line)]

    def order(self, *words: object) -> Order:
        text = " ".join(str(word.number if isinstance(word, Order) else word) for word in words)
        verb, *arguments = [word.partition("=")[0] for word in text.split()]
        self.needs(verb, *arguments)
        if verb == "watch" or "renew" in arguments:
            self.needs("background")

        order = self.driver.send(text)
        self._note(f"> {order.number} {text}")
        order.add_done_callback(lambda _: self._note(f"< {order.number} {order.result()}"))
        return order

    def acquire(self, *options: str, ttl: int = LONG, wait: int | str = LONG, key: str | None = None) -> Order:
        # Some clients renew only leases of 30 seconds.
        ttl = 30_000 if "renew" in options else ttl
        return self.order("acquire", self.port, key or self.key, ttl, wait, *options)

    async def holding(self, *options: str, ttl: int = LONG, key: str | None = None) -> Order:
        lock = self.acquire(*options, ttl=ttl, key=key)
        await lock.answers("granted")
        return lock

    async def holding_keys(self, keys: str, *options: str) -> Order:
        """Lets the client hold `one-key` or `two-keys`."""
        further = [f"also={self.second_key}"] if keys == "two-keys" else []
        return await self.holding(*options, *further)

    async def taking_over(self, *options: str, ttl: int = LONG) -> Order:
        """Lets the client take over a lease of another process."""
        assert await self.ask("LOCK.ACQUIRE", "predecessor", LONG)
        return self.order("takeover", self.port, self.key, "predecessor", ttl, *options)

    async def waiting(self, *options: str, wait: int | str = LONG) -> Order:
        """Lets the client wait behind the rival."""
        await self.rival_takes()
        lock = self.acquire(*options, wait=wait)
        await until(self.waiters, bool)
        return lock

    async def holds_and_releases(self, lock: Order) -> None:
        """The good end: the client has one hold with the full lease, and its release leaves nothing."""
        answer = await lock.answers("granted")
        holders = await self.holders()
        assert [(f"granted {it['fence']}", it["holds"]) for it in holders] == [(answer, 1)], holders
        assert holders[0]["ttl"] > 5000, f"the lease is short: {holders}"
        await self.order("check", lock).answers("ok")
        await self.order("release", lock).answers("ok")
        await self.is_free()

    async def has_lost(self, lock: Order) -> None:
        """The bad end: the client says in every way that the lock is lost."""
        await self.knows_of_loss(lock)
        await self.order("release", lock).answers("lost")

    async def knows_of_loss(self, lock: Order) -> None:
        await self.order("check", lock).answers("lost")
        with suppress(LeftOut):
            await self.order("watch", lock).answers("lost")

    async def ask(self, command: str, *words: object) -> Any:
        """Sends a command about the key."""
        return await ask(self.network.server, command, self.key, *words, database=self.database)

    async def rival_takes(self) -> None:
        assert await self.ask("LOCK.ACQUIRE", "rival", LONG, "WAIT", 2000 * BOUND), "the lock stays held"

    async def rival_releases(self) -> None:
        await self.ask("LOCK.RELEASE", "rival")

    async def holders(self, key: str | None = None) -> list[dict[str, Any]]:
        info = await self._lock_info(key)
        return [fields(holder) for holder in fields(info or []).get("holders", [])]

    async def waiters(self) -> list[dict[str, Any]]:
        return [fields(waiter) for waiter in await self.ask("LOCK.WAITERS")]

    async def is_free(self, key: str | None = None) -> None:
        await until(lambda: self._lock_info(key), lambda info: info is None)

    async def _lock_info(self, key: str | None) -> Any:
        return await ask(self.network.server, "LOCK.INFO", key or self.key, database=self.database)


async def each(stages: list[Stage], step: Callable[[Stage], Awaitable[None]]) -> None:
    """Takes a step side by side on all stages that have not failed. A failure stops only its own stage."""

    async def take(stage: Stage) -> None:
        try:
            await step(stage)
        except Exception as error:
            stage.failure = error

    await asyncio.gather(*(take(stage) for stage in stages if not stage.failure))
