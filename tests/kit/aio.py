"""Servers and commands for asyncio programs."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

from .paths import MODULE
from .resp import ServerError, encode, info_fields
from .server import Server


async def read(reader: asyncio.StreamReader) -> Any:
    """Reads a request or a reply. Latin-1 keeps every byte as it is."""
    line = (await reader.readuntil(b"\r\n")).decode("latin-1")
    match line[0], line[1:-2]:
        case "-", text:
            raise ServerError(text)
        case "$" | "*", "-1":
            return None
        case "$", size:
            return (await reader.readexactly(int(size) + 2))[:-2].decode("latin-1")
        case "*", size:
            return [await read(reader) for _ in range(int(size))]
        case kind, text:
            return int(text) if kind == ":" else text


async def ask(port: int, *command: object, database: int = 0) -> Any:
    """Sends one command on a connection of its own."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer):
        if database:
            writer.write(encode("SELECT", database))
            await read(reader)

        writer.write(encode(*command))
        return await read(reader)


async def info(port: int, field: str, section: str = "everything") -> str:
    """A field of INFO. A Sentinel of Redis 6.2 does not know `everything`, so name the section for a Sentinel."""
    return info_fields(await ask(port, "INFO", section))[field]


@asynccontextmanager
async def start(name: str, *options: str, module: Path | None = None, replicas: int = 0) -> AsyncIterator[int]:
    """Runs the server of this name with these further options and the setting `replicas`, and gives its port."""
    settings = ["replicas", str(replicas), "max-ttl", "600000", "quarantine-time", "600000"] if replicas else []

    async with running(Server(name, *options, module=module or MODULE, settings=settings)) as server:
        yield server.port


@asynccontextmanager
async def start_sentinel(name: str, primary_name: str, primary: int, config: str = "") -> AsyncIterator[int]:
    """Runs a Sentinel that decides alone, with these further lines of configuration, and gives its port."""
    config = f"sentinel monitor {primary_name} 127.0.0.1 {primary} 1\n{config}"

    async with running(Server(name, config=config, is_sentinel=True)) as sentinel:
        # After a pause of 2 s, such as a slow fsync, a Sentinel does nothing for 30 s. Redis 6.2 can't change that.
        with suppress(ServerError):
            await ask(sentinel.port, "SENTINEL", "DEBUG", "tilt-trigger", 60_000)

        yield sentinel.port


@asynccontextmanager
async def running(server: Server) -> AsyncIterator[Server]:
    """As `with server`, without blocking the event loop while it starts."""
    with closing(server):
        await launch(server)
        yield server


async def launch(server: Server) -> None:
    """As `Server.start`."""
    server.spawn()

    while not server.is_ready():
        await asyncio.sleep(0.05)
