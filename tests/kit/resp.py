"""Enough of RESP2 to talk to a server. Text is Latin-1, which keeps every byte as it is."""

import socket
from typing import Any


class ServerError(Exception):
    """An error reply."""


def encode(*words: object) -> bytes:
    """A command as it is sent."""
    parts = [str(word).encode("latin-1") for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts)


def info_fields(reply: str) -> dict[str, str]:
    """The reply to INFO as a map."""
    return dict(line.split(":", 1) for line in reply.splitlines() if ":" in line)


class Connection:
    """A blocking connection."""

    def __init__(self, port: int, timeout: float = 60, host: str = "127.0.0.1") -> None:
        self.socket = socket.create_connection((host, port), timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._replies = self.socket.makefile("rb")

    def send(self, *words: object) -> None:
        self.socket.sendall(encode(*words))

    def read(self) -> Any:
        line = self._replies.readline().decode("latin-1")

        match line[:1], line[1:-2]:
            case "+", text:
                return text
            case "-", text:
                raise ServerError(text)
            case ":", number:
                return int(number)
            case "$" | "*", "-1":
                return None
            case "$", size:
                return self._replies.read(int(size) + 2)[:-2].decode("latin-1")
            case "*", size:
                return [self.read() for _ in range(int(size))]
            case _:
                raise ConnectionError("the connection has closed")

    def call(self, *words: object) -> Any:
        self.send(*words)
        return self.read()

    def close(self) -> None:
        self._replies.close()
        self.socket.close()
