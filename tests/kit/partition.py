"""A partition between a primary and the other machines of its group, while its clients still reach all of them."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass

from .aio import ask, running, start_sentinel
from .paths import is_redis_6
from .polling import says
from .ports import lasting_port
from .server import Server
from .waiting import until

CLIENTS = "127.0.0.1"


class Relay:
    """The address under which a server is known. The server sees from which machine each connection comes."""

    def __init__(self, server: int, port: int) -> None:
        self.port = port
        self._server = server
        self._tasks: set[asyncio.Task[None]] = set()

        self._is_whole = asyncio.Event()
        self._is_whole.set()

    @classmethod
    @asynccontextmanager
    async def to(cls, server: int) -> AsyncIterator[Relay]:
        """Listens on a new port until the end of the block."""
        with ExitStack() as cleanup:
            relay = cls(server, lasting_port(cleanup))
            cleanup.callback(relay._cancel)
            cleanup.enter_context(closing(await asyncio.start_server(relay._accept, CLIENTS, relay.port)))

            yield relay

    def partition(self) -> None:
        """Holds back all traffic of the other machines, even the end of a connection."""
        self._is_whole.clear()

    def heal(self) -> None:
        """Delivers what the partition has held back, as TCP does."""
        self._is_whole.set()

    def _cancel(self) -> None:
        for task in self._tasks:
            task.cancel()

    def _accept(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        self._tasks.add(asyncio.create_task(self._serve(requests, client)))

    async def _serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        machine = client.get_extra_info("peername")[0]

        with closing(client), suppress(OSError):
            await self._hang_if_cut_off(machine)
            replies, server = await asyncio.open_connection(CLIENTS, self._server, local_addr=(machine, 0))

            await asyncio.gather(self._carry(machine, requests, server), self._carry(machine, replies, client))

    async def _carry(self, machine: str, source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        with closing(target):
            with suppress(OSError):
                while data := await source.read(65_536):
                    await self._hang_if_cut_off(machine)
                    target.write(data)

            await self._hang_if_cut_off(machine)

    async def _hang_if_cut_off(self, machine: str) -> None:
        if machine != CLIENTS:
            await self._is_whole.wait()


@dataclass
class DistantGroup:
    """A primary with default settings. Its replica and two Sentinels are on other machines, and call it `primary`."""

    primary: Server
    relay: Relay
    replica: Server
    sentinels: list[int]


@asynccontextmanager
async def distant_group(version: str, down_after: int) -> AsyncIterator[DistantGroup]:
    """Runs such a group. Its Sentinels replace a primary that has been silent for `down_after` milliseconds."""
    machines = [_on_machine(number, version) for number in (1, 2)]

    async with AsyncExitStack() as stack:
        primary = await stack.enter_async_context(running(Server(version, config="save 3600 1\nprotected-mode no")))
        relay = await stack.enter_async_context(Relay.to(primary.port))

        config = f"{machines[0]}\nreplicaof {CLIENTS} {relay.port}\nreplica-announce-ip {CLIENTS}"
        replica = await stack.enter_async_context(running(Server(version, config=config)))
        await asyncio.to_thread(until, lambda: says(replica, "master_link_status:up"), "the replica syncs", pause=0.1)

        sentinels = []
        for machine in machines:
            config = f"{machine}\nsentinel announce-ip {CLIENTS}\nsentinel down-after-milliseconds primary {down_after}"
            sentinels.append(await stack.enter_async_context(start_sentinel(version, "primary", relay.port, config)))

        # Only the first Sentinel can reach its quorum, so no split vote delays the failover.
        await ask(sentinels[1], "SENTINEL", "SET", "primary", "quorum", 3)

        for sentinel in sentinels:
            while "slaves=1,sentinels=2" not in await ask(sentinel, "INFO", "sentinel"):
                await asyncio.sleep(0.1)

        yield DistantGroup(primary, relay, replica, sentinels)


def _on_machine(number: int, version: str) -> str:
    """The configuration with which a replica or Sentinel connects from an address of its own."""
    address = f"127.0.3.{number}"

    # Redis 6.2 connects from the first address that it binds.
    lines = [f"bind {address} {CLIENTS}", "protected-mode no"]
    if not is_redis_6(version):
        lines.append(f"bind-source-addr {address}")

    return "\n".join(lines)
