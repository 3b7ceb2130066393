"""A proxy that damages the link between a client and a server."""

import contextlib
import socket
import threading
import time
from collections.abc import Callable

from .ports import reserved_port
from .resp import encode


class Proxy:
    """Passes bytes on, and does harm when told."""

    def __init__(self, port: int):
        self.target = port
        self._cleanup = contextlib.ExitStack()
        self.port = self._cleanup.enter_context(reserved_port())
        self._listener = self._cleanup.enter_context(socket.create_server(("127.0.0.1", self.port)))
        self.links: list[_Link] = []
        # Replies come so many seconds late.
        self.delay = 0.0
        # The next request with this word is passed on, its reply is not, and the link is cut.
        self.lose_reply_to: bytes | None = None
        # New links are silent from their beginning.
        self.silent = False
        # For a word, Lua expressions that the server answers in place of the next requests with that word.
        self.answers: dict[bytes, list[str]] = {}
        # So many new links are closed at once.
        self.rejections = 0
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self) -> Proxy:
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._cleanup.close()
        self.cut()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                if self.rejections:
                    self.rejections -= 1
                    client.close()
                    continue

                try:
                    _Link(self, client, socket.create_connection(("127.0.0.1", self.target)))
                except OSError:
                    client.close()

    def cut(self) -> None:
        """Cuts all links. New ones are served."""
        while self.links:
            self.links.pop().cut()

    def count(self, word: bytes) -> int:
        """How often the clients have sent a word on the present links."""
        return sum(link.requests.count(word) for link in self.links)

    def session(self) -> _Link:
        """The link of the present session. A lease that ends before it is bound leaves an earlier one behind."""
        return [link for link in self.links if b"SESSION" in link.requests][-1]

    def silence(self) -> None:
        """Swallows all that the present links carry from now on, and leaves them open."""
        for link in self.links:
            link.silent = True


class _Link:
    def __init__(self, proxy: Proxy, client: socket.socket, server: socket.socket):
        self._proxy = proxy
        self._client = client
        self._ends = (client, server)
        self._doomed = False
        self.requests = bytearray()
        # What has been sent on to the client.
        self.replies = bytearray()
        self.silent = proxy.silent
        proxy.links.append(self)

        for end in self._ends:
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        threading.Thread(target=self._pass, args=(client, server, self._request), daemon=True).start()
        threading.Thread(target=self._pass, args=(server, client, self._reply), daemon=True).start()

    def cut(self) -> None:
        for end in self._ends:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def _pass(self, source: socket.socket, target: socket.socket, look: Callable[[bytes], bool]) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                if look(data) and not self.silent:
                    target.sendall(data if target is self._client else self._replaced(data))
                    if target is self._client:
                        self.replies += data
        # Silence swallows the end of a link, too.
        if not self.silent:
            self.cut()
        source.close()

    def _request(self, data: bytes) -> bool:
        word = self._proxy.lose_reply_to
        if word is not None and word in data:
            self._proxy.lose_reply_to = None
            self._doomed = True
        self.requests += data
        return True

    def _replaced(self, request: bytes) -> bytes:
        # The test may add a word while a request of the background passes.
        for word, answers in self._proxy.answers.copy().items():
            if answers and word in request:
                return encode("EVAL", f"return {answers.pop(0)}", 0)
        return request

    def _reply(self, data: bytes) -> bool:
        if self._doomed:
            self.cut()
            return False
        time.sleep(self._proxy.delay)
        return True
