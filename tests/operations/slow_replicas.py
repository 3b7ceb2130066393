"""A Sentinel group whose replicas can fall behind, as during a bulk load over a narrow link."""

import asyncio
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass

from groups import SentinelGroup
from nodes import Node, Site

from kit.ports import lasting_port

DEFAULT_PRIORITY = 100


@dataclass
class Chunk:
    """Bytes on their way. An empty chunk ends the stream."""

    data: bytes
    due: float


async def carry(source: asyncio.StreamReader, target: asyncio.StreamWriter, delay: Callable[[], float]) -> None:
    """Passes a stream on. Reading goes on while a chunk waits, so the delays of chunks don't add up."""
    chunks: asyncio.Queue[Chunk] = asyncio.Queue()

    async def receive() -> None:
        with suppress(OSError):
            while data := await source.read(65_536):
                chunks.put_nowait(Chunk(data, time.monotonic() + delay()))

        chunks.put_nowait(Chunk(b"", due=0))

    async def deliver() -> None:
        with closing(target):
            while (chunk := await chunks.get()).data:
                await asyncio.sleep(chunk.due - time.monotonic())
                target.write(chunk.data)

    await asyncio.gather(receive(), deliver())


class SlowLink:
    """The link between a primary and one replica. The replica's acknowledgements are never delayed."""

    def __init__(self, primary: Node) -> None:
        self.port = lasting_port()
        self.lag = 0.0
        """How many seconds late the replication stream arrives from now on."""
        self._primary = primary

    async def listen(self) -> None:
        listener = await asyncio.start_server(self._serve, "127.0.0.1", self.port)
        self._primary.site.cleanup.callback(listener.close)

    async def _serve(self, acks: asyncio.StreamReader, replica: asyncio.StreamWriter) -> None:
        with closing(replica), suppress(OSError, asyncio.CancelledError):
            stream, primary = await asyncio.open_connection("127.0.0.1", self._primary.port)
            await asyncio.gather(carry(acks, primary, lambda: 0), carry(stream, replica, lambda: self.lag))


class GroupWithSlowLinks(SentinelGroup):
    """Each replica follows the first primary through a link of its own.

    A Sentinel would correct that address only after its `failover-timeout`, which is longer than a test.
    """

    def __init__(self, site: Site, first_priority: int = DEFAULT_PRIORITY) -> None:
        """`first_priority` is the `replica-priority` of the first replica. Sentinel prefers the lower number."""
        super().__init__(site)
        self.links: list[SlowLink] = []
        self._first_priority = first_priority

    async def configure(self, server: Node) -> None:
        await super().configure(server)
        if not self.servers:
            return

        link = SlowLink(self.servers[0])
        await link.listen()

        priority = DEFAULT_PRIORITY if self.links else self._first_priority
        server.edit(r"(?m)^replicaof .*", f"replicaof 127.0.0.1 {link.port}\nreplica-priority {priority}")
        self.links.append(link)

    def delay_all(self, seconds: float) -> None:
        for link in self.links:
            link.lag = seconds
