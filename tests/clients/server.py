"""Real servers with the module on loopback, and enough of RESP2 to talk to them."""

import asyncio
import os
import socket
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

TARGET = Path(__file__).resolve().parents[2] / "target"
MODULE = Path(os.environ.get("REDISLOCK_MODULE", TARGET / "release/libredislock.so")).resolve()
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


@asynccontextmanager
async def start(name: str) -> AsyncIterator[int]:
    """Runs the server of this name, and gives its port."""
    with tempfile.TemporaryDirectory(prefix="redislock-") as folder, socket.socket() as reserved:
        # The port stays bound, so that the system gives it to nobody else while the server starts.
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        options = f"--bind 127.0.0.1 --port {port} --logfile log --repl-diskless-sync-delay 0".split()
        program = SERVERS / name / "redis-server"
        process = await asyncio.create_subprocess_exec(program, *options, "--loadmodule", MODULE, cwd=folder)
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
