"""A burst of requests under the setting `replicas`, measured in rounds of confirmation."""

import asyncio
import itertools
import time
from contextlib import AsyncExitStack, closing, suppress

from registry import measurement
from stage import BOUND, LONG, MayBeLate, Order, Stage, end_first_quarantine

from kit.aio import start

BURST = 2000
MOST_ROUNDS = 50
MOST_ROUNDS_FOR_A_GET = 3
# In seconds. A request may need two rounds, and the module gives up on it after one second.
QUIET = 0.1
LONGEST_ROUND = 0.35


class DistantLink:
    """The link from a primary to its replica. It delivers the stream in rounds, and counts those with a lease.

    With a fixed delay, the number of rounds would measure the speed of the machine. So a round lasts until the primary
    has been quiet for a moment: the client has then sent all that it can send without a confirmation. A round that
    must end while the client still sends is not counted, since that client waits for the CPU.
    """

    def __init__(self, primary: int, key_prefix: str) -> None:
        self.rounds = 0
        self.quiet = QUIET
        """The pause of the primary that ends a round."""
        self.has_lease = asyncio.Event()
        """Set while the current round holds a lease back."""
        self._primary = primary
        self._key_prefix = key_prefix.encode()

    async def serve(self, acks: asyncio.StreamReader, replica: asyncio.StreamWriter) -> None:
        with closing(replica), suppress(OSError, asyncio.CancelledError):
            stream, primary = await asyncio.open_connection("127.0.0.1", self._primary)
            with closing(primary):
                await asyncio.gather(self._forward(acks, primary), self._deliver_in_rounds(stream, replica))

    async def _forward(self, acks: asyncio.StreamReader, primary: asyncio.StreamWriter) -> None:
        while data := await acks.read(65536):
            primary.write(data)
        primary.close()

    async def _deliver_in_rounds(self, stream: asyncio.StreamReader, replica: asyncio.StreamWriter) -> None:
        while data := await stream.read(65536):
            if self._key_prefix in data:
                self.has_lease.set()
                data += await self._rest_of_round(stream)
                self.has_lease.clear()

            replica.write(data)
        replica.close()

    async def _rest_of_round(self, stream: asyncio.StreamReader) -> bytes:
        now = asyncio.get_running_loop().time
        last_read = now()
        end = last_read + LONGEST_ROUND
        rest = b""

        with suppress(TimeoutError):
            async with asyncio.timeout(self.quiet) as pause:
                while data := await stream.read(1 << 20):
                    rest += data
                    last_read = now()
                    if not pause.expired():
                        pause.reschedule(min(last_read + self.quiet, end))

        # A timer may fire a moment early.
        if now() - last_read > 0.9 * QUIET:
            self.rounds += 1
        return rest


@measurement()
async def a_burst_shares_its_confirmations_and_delays_nothing_else(s: Stage) -> None:
    numbers = itertools.count()

    def burst(size: int, wait: int) -> list[Order]:
        return [s.acquire(key=f"{s.key}:{next(numbers)}", ttl=30_000, wait=wait) for _ in range(size)]

    async def rounds_until(orders: list[Order], answer: str, most: int, what: str) -> None:
        limit = link.rounds + most
        end = time.monotonic() + BOUND
        answered = asyncio.gather(*orders)

        while not answered.done() and time.monotonic() < end:
            if link.rounds > limit:
                raise MayBeLate(f"after {most} rounds, {sum(not it.done() for it in orders)} {what} still wait")
            await asyncio.wait([answered], timeout=QUIET / 2)

        for order in orders:
            await order.answers(answer, within=0)

    async with AsyncExitStack() as servers:
        primary = await servers.enter_async_context(start(s.server_name, replicas=1))
        link = DistantLink(primary, s.key)
        listener = servers.enter_context(closing(await asyncio.start_server(link.serve, "127.0.0.1", 0)))
        follows = ("--replicaof", "127.0.0.1", str(listener.sockets[0].getsockname()[1]))
        await servers.enter_async_context(start(s.server_name, *follows, replicas=1))
        await end_first_quarantine(primary, replicas=1)

        await s.connect_directly(primary)
        earlier = await s.holding("renew")

        # A small burst and long rounds, so that the GET is late only if it waits for a connection, and not for the CPU.
        link.quiet = LONGEST_ROUND
        locks = burst(100, wait=LONG)
        await asyncio.wait_for(link.has_lease.wait(), BOUND)
        await rounds_until([s.order("get", s.port, "text")], "ok", MOST_ROUNDS_FOR_A_GET, "GETs")

        link.quiet = QUIET
        await rounds_until(locks, "granted", MOST_ROUNDS, "waits")

        for wait, what in [(0, "tries"), (LONG, "waits")]:
            locks = burst(BURST, wait)
            renewal = s.order("renew", earlier)
            await rounds_until(locks, "granted", MOST_ROUNDS, what)
            await renewal.answers("ok")

        await s.holds_and_releases(earlier)
