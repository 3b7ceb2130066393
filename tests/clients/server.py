"""Real servers with the module on loopback, and enough of RESP2 to talk to them."""

import asyncio
import os
import socket
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

TARGET = Path(__file__).resolve().parents[2] / "target"
MODULE = Path(os.environ.get("REDISLOCK_MODULE", TARGET / "release/libredislock.so")).resolve()
RELEASED_MODULE = TARGET / "variants/e8e90cb"
"""Version 0.2.0, which has no mailboxes. `make variants` builds it."""
SERVERS = Path(os.environ.get("REDISLOCK_SERVERS_DIR", TARGET / "servers")).resolve()


class ServerError(Exception):
    """An error reply."""


def encode(*words: object) -> bytes:
    parts = [str(word).encode("latin-1") for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts)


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


async def ask(port: int, *command: object) -> Any:
    """Sends one command on a connection of its own."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer):
        writer.write(encode(*command))
        return await read(reader)


async def info(port: int, field: str) -> str:
    """A field of INFO."""
    lines: list[str] = (await ask(port, "INFO", "everything")).splitlines()
    return next(line for line in lines if line.startswith(f"{field}:")).partition(":")[2]


@asynccontextmanager
async def start(name: str, *options: str, module: Path | None = None, replicas: int = 0) -> AsyncIterator[int]:
    """Runs the server of this name with these further options and the setting `replicas`, and gives its port."""
    settings = ["replicas", str(replicas), "max-ttl", "600000"] if replicas else []
    loading = ["--loadmodule", str(module or MODULE), *settings]

    # A child process that saves would outlive the server, and write into the folder while that is removed.
    arguments = ["--save", "", "--repl-diskless-sync-delay", "0", *loading, *options]

    async with _run(name, "", arguments) as port:
        yield port


@asynccontextmanager
async def start_sentinel(name: str, primary_name: str, primary: int) -> AsyncIterator[int]:
    """Runs a Sentinel that decides alone, and gives its port."""
    async with _run(name, f"sentinel monitor {primary_name} 127.0.0.1 {primary} 1\n", ["--sentinel"]) as port:
        # After a pause of 2 s, such as a slow fsync, a Sentinel does nothing for 30 s. Redis 6.2 can't change that.
        with suppress(ServerError):
            await ask(port, "SENTINEL", "DEBUG", "tilt-trigger", 60_000)

        yield port


@contextmanager
def _reserve_port() -> Iterator[int]:
    """Keeps a port and that of its cluster bus bound, so that the system gives them to nobody else."""
    while True:
        with socket.socket() as server, socket.socket() as bus:
            server.bind(("127.0.0.1", 0))
            port = server.getsockname()[1]
            try:
                bus.bind(("127.0.0.1", port + 10_000))
            except (OSError, OverflowError):
                continue

            # This lets the server bind them. Set earlier, it would let two reservations share a port.
            for reserved in (server, bus):
                reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)

            yield port
            return


@asynccontextmanager
async def _run(name: str, configuration: str, arguments: list[str]) -> AsyncIterator[int]:
    with tempfile.TemporaryDirectory(prefix="redislock-") as folder, _reserve_port() as port:
        file = Path(folder, "server.conf")
        file.write_text(f"bind 127.0.0.1\nport {port}\nlogfile log\n{configuration}")

        program = SERVERS / name / "redis-server"
        process = await asyncio.create_subprocess_exec(program, file, *arguments, cwd=folder)
        try:
            while process.returncode is None:
                with suppress(OSError, EOFError, ServerError):
                    await ask(port, "PING")
                    break
                await asyncio.sleep(0.05)
            else:
                raise OSError(f"{program} does not start:\n{Path(folder, 'log').read_text()}")
            yield port
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()
