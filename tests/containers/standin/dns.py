"""The cluster's caching DNS server. It forwards nothing."""

import socket
import struct
import time
import zlib
from contextlib import suppress
from dataclasses import dataclass

from .network import ROUTER
from .system import in_background

NAMESPACE = "shop"
DOMAIN = f"{NAMESPACE}.svc.cluster.local"
RESOLV_CONF = f"nameserver {ROUTER}\nsearch {DOMAIN} svc.cluster.local cluster.local\noptions ndots:5\n"

HEADER_SIZE = 12
FOUND = 0x8580
NO_SUCH_NAME = 0x8583
TYPE_A = b"\0\1"
# The name of the question, type A, class IN, five seconds, four bytes.
RECORD_START = struct.pack(">HHHIH", 0xC000 | HEADER_SIZE, 1, 1, 5, 4)


@dataclass(frozen=True)
class Cached:
    addresses: list[str]
    since: float


class Dns:
    def __init__(self) -> None:
        self.records: dict[str, list[str]] = {}
        self.cache_seconds = 0
        self.is_half_dead = False
        """Whether one of two DNS pods is silent. All queries from one socket go to the same pod."""
        self.queries_of_pods = 0

        self._cache: dict[str, Cached] = {}
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind((ROUTER, 53))
        in_background(self._serve)

    def _serve(self) -> None:
        while True:
            query, (host, port) = self._socket.recvfrom(512)
            self.queries_of_pods += host != ROUTER

            if self.is_half_dead and zlib.crc32(f"{host}:{port}".encode()) % 2:
                continue

            with suppress(OSError):
                self._socket.sendto(self._answer(query), (host, port))

    def _answer(self, query: bytes) -> bytes:
        labels = []
        position = HEADER_SIZE
        while length := query[position]:
            labels.append(query[position + 1 : position + 1 + length].decode())
            position += 1 + length

        addresses = self._look_up(".".join(labels).lower())
        wants_addresses = query[position + 1 : position + 3] == TYPE_A
        records = [RECORD_START + socket.inet_aton(address) for address in addresses if wants_addresses]

        header = query[:2] + struct.pack(">5H", FOUND if addresses else NO_SUCH_NAME, 1, len(records), 0, 0)
        question = query[HEADER_SIZE : position + 5]
        return header + question + b"".join(records)

    def _look_up(self, name: str) -> list[str]:
        now = time.monotonic()

        if name not in self._cache or now - self._cache[name].since >= self.cache_seconds:
            self._cache[name] = Cached(self.records.get(name, []), now)

        return self._cache[name].addresses
