"""The clients' shared suite opens a proxy for each scenario. Kept open, these would use up its file descriptors."""

import asyncio
import os
from contextlib import closing

import pytest

from kit.aio import ask, start
from kit.paths import ROOT, VERSIONS
from kit.resp import encode

SERVER = VERSIONS[0]
AGREEING_DRIVER = 'while read -r number order; do echo "$number ok"; done'


async def open_files() -> int:
    return len(os.listdir("/dev/fd"))


def test_proxies_last_as_long_as_their_driver(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(ROOT / "tests/clients")
    from stage import Stage, drive, until

    async def play(server: int) -> None:
        async with drive(AGREEING_DRIVER) as driver:
            stage = Stage(driver, SERVER, server)
            await stage.connect()
            first_proxy = stage.port

            await stage.connect_through_proxy(server)
            async with stage.network.down():
                pass

            assert await ask(first_proxy, "PING") == "PONG"
            assert await ask(stage.port, "PING") == "PONG"

            # A connection whose request is held back does not notice that its client has gone.
            held_back = stage.network.hold("requests", "LOCK.INFO")
            _, client = await asyncio.open_connection("127.0.0.1", stage.port)
            with closing(client):
                client.write(encode("LOCK.INFO", stage.key))
                await held_back

    async def check() -> None:
        async with start(SERVER) as server:
            before = await open_files()

            await play(server)
            await until(open_files, lambda count: count <= before)

    asyncio.run(check())
