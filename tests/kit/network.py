"""A proxy between a client and its server, which does what bad networks do."""

import asyncio
import socket
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from typing import Literal

from .aio import read
from .ports import lasting_port
from .resp import encode


class Link:
    """One connection. While the event of a direction is clear, its bytes wait, and so does the end of the stream."""

    def __init__(self, client: asyncio.StreamWriter) -> None:
        self.requests, self.replies, self.ended = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self.client = client
        self.is_dropped = False
        self.is_forgotten = False
        # The event loop does not keep a task alive that waits for an event.
        self._task = asyncio.current_task()

    def resume(self) -> None:
        self.requests.set()
        self.replies.set()

    def silence(self) -> None:
        self.requests.clear()
        self.replies.clear()

    def cut(self) -> None:
        """Ends the connection for the client. A request that is held back can still reach the server."""
        self.client.close()

    def reset(self) -> None:
        """Ends the connection for the client with a TCP reset."""
        without_lingering = struct.pack("ii", 1, 0)
        self.client.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, without_lingering)
        self.client.transport.abort()

    def close(self) -> None:
        """Ends the connection on both sides, and drops what it holds back."""
        if self._task:
            self._task.cancel()


class Network:
    """All connections of one client.

    A `word` is a command or an option. TAKE is any command that takes a lock, WAIT is one that may wait, and READ is a
    read of a mailbox that may block. RENEW is any renewal without RECLAIM, and RELEASE is any release.
    """

    def __init__(self, server: int, note: Callable[[str], None]) -> None:
        self.server = server
        self._links: list[Link] = []
        self.errors: dict[str, list[str]] = {}
        """For each word, the error codes that the next requests with it get. The server does not run these requests."""
        self.replies: dict[str, list[str]] = {}
        """The same for any other reply, as an expression in Lua."""
        self.resets: dict[str, int] = {}
        """For each word, how many of the next requests with it are dropped, with a reset of their connection."""
        self.delay = 0.0
        """For how many seconds each reply waits."""
        self.seen: list[str] = []
        """The words of all LOCK requests so far."""
        self.latest: dict[str, list[str]] = {}
        """For each word, the latest request with it, as the client sent it."""
        self._note = note
        self._cleanup = ExitStack()
        self._silent = False
        self._is_away = False
        self.traps: dict[str, tuple[str, asyncio.Future[Link]]] = {}

    async def listen(self) -> int:
        """Listens on a new port until `close`, and returns that port."""
        self._port = lasting_port(self._cleanup)
        await self._start_listener()
        return self._port

    def close(self) -> None:
        """Frees all ports and connections."""
        self._is_away = True
        self._cleanup.close()

        for link in self._links:
            link.close()

    @asynccontextmanager
    async def down(self) -> AsyncIterator[None]:
        """Cuts all links, and refuses new ones until the end of the block."""
        self._listener.close()
        self.go_away()

        try:
            yield
        finally:
            self.resume()
            await self._start_listener()

    def forget(self) -> None:
        """Resets each present link at its next request, as a load balancer does after its idle timeout."""
        for link in self._links:
            link.is_forgotten = True

    def drop_silently(self) -> None:
        """Stops the present links without ending them, as a NAT does after its idle timeout. New links work."""
        for link in self._links:
            link.silence()

    def hold(self, direction: Literal["requests", "replies"], word: str) -> asyncio.Future[Link]:
        """Stops one direction of the next link that carries the word, from that request on."""
        self.traps[word] = direction, asyncio.Future()
        return self.traps[word][1]

    def silence(self) -> None:
        """Stops all links, also new ones."""
        self._silent = True
        for link in self._links:
            link.silence()

    def go_away(self) -> None:
        """Cuts all links, and closes each new one at once."""
        self._is_away = True
        self.cut()

    def resume(self) -> None:
        self._silent = False
        self._is_away = False
        for link in self._links:
            if not link.is_dropped:
                link.resume()

    def cut(self) -> None:
        """Cuts all links, and drops what they hold back."""
        for link in self._links:
            link.cut()
            link.is_dropped = True

    async def open_links(self) -> int:
        return sum(not link.client.is_closing() for link in self._links)

    async def _start_listener(self) -> None:
        self._listener = await asyncio.start_server(self._serve, "127.0.0.1", self._port)
        self._cleanup.callback(self._listener.close)

    async def _serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        if self._is_away:
            client.close()
            return

        link = Link(client)
        self._links.append(link)
        if not self._silent:
            link.resume()
        with closing(client), suppress(OSError, asyncio.CancelledError):
            replies, server = await asyncio.open_connection("127.0.0.1", self.server)
            with closing(server):
                await asyncio.gather(self._requests(link, requests, server), self._replies(link, replies))

    async def _requests(self, link: Link, requests: asyncio.StreamReader, server: asyncio.StreamWriter) -> None:
        with suppress(OSError, EOFError):
            while True:
                request = self._meddle(link, await read(requests))
                if link.is_forgotten:
                    link.reset()
                    break

                await link.requests.wait()
                server.write(encode(*request))
        await link.requests.wait()
        server.write_eof()

    async def _replies(self, link: Link, replies: asyncio.StreamReader) -> None:
        with suppress(OSError):
            while data := await replies.read(65536):
                if self.delay:
                    await asyncio.sleep(self.delay)
                await link.replies.wait()
                if not link.client.is_closing():
                    link.client.write(data)
        await link.replies.wait()
        link.cut()
        link.ended.set()

    def _meddle(self, link: Link, request: list[str]) -> list[str]:
        words = [word.upper() for word in request]
        if not words[0].startswith("LOCK."):
            return request
        self._note(f"connection {link.client.get_extra_info('peername')[1]}: {' '.join(request)}")
        if words[0] in ("LOCK.ACQUIRE", "LOCK.REENTER", "LOCK.MACQUIRE"):
            words.append("TAKE")
        elif words[0] in ("LOCK.RENEW", "LOCK.MRENEW") and "RECLAIM" not in words:
            words.append("RENEW")
        elif words[0] in ("LOCK.RELEASE", "LOCK.MRELEASE"):
            words.append("RELEASE")
        elif words[0] == "LOCK.NEXT":
            words = ["LOCK.NEXT", "READ"] if "WAIT" in words and "NEW" not in words else ["LOCK.NEXT"]
        self.seen += words
        self.latest |= dict.fromkeys(words, request)
        for word in words:
            if word in self.traps:
                direction, caught = self.traps.pop(word)
                getattr(link, direction).clear()
                if not caught.cancelled():
                    caught.set_result(link)
            if self.resets.get(word):
                self.resets[word] -= 1
                link.is_forgotten = True
            if self.errors.get(word):
                # The server sends the error, so that it has its place among the other replies.
                return ["EVAL", "return {err = ARGV[1]}", "0", f"{self.errors[word].pop(0)} not now"]
            if self.replies.get(word):
                return ["EVAL", f"return {self.replies[word].pop(0)}", "0"]
        return request
