"""The stand-in of asyncio logs in with a credential provider, but runs none of its coroutines."""

import asyncio
import time
from collections.abc import Iterator

import pytest
import redis
import valkey.asyncio
from kit.paths import VERSIONS
from servers import Server

import redislock

# In seconds.
TTL = 4


class AsyncProvider(redis.CredentialProvider):
    """Stands for one that uses the program's `httpx.AsyncClient`, which only the program's loop may touch."""

    def __init__(self) -> None:
        self.password = "first"
        self.loops: set[asyncio.AbstractEventLoop] = set()

    async def get_credentials_async(self) -> tuple[str]:
        self.loops.add(asyncio.get_running_loop())
        return (self.password,)


class FullProvider(AsyncProvider):
    def get_credentials(self) -> tuple[str]:
        return (self.password,)


@pytest.fixture
def guarded_server() -> Iterator[Server]:
    with Server(VERSIONS[0], "--requirepass", "first") as server:
        yield server


def test_a_provider_without_a_blocking_method_runs_only_in_the_programs_loop(guarded_server: Server) -> None:
    if not hasattr(redis.CredentialProvider, "get_credentials_async"):
        pytest.skip("this version of redis-py calls only the blocking method")
    provider = AsyncProvider()

    async def main() -> None:
        client = redislock.asyncio.Redis(port=guarded_server.port, credential_provider=provider)
        async with client, client.lock("orders:42", ttl=TTL):
            time.sleep(TTL + 0.5)

        assert provider.loops == {asyncio.get_running_loop()}

    asyncio.run(main())


@pytest.mark.parametrize("kind", [redis.asyncio.Redis, valkey.asyncio.Valkey], ids=["redis", "valkey"])
def test_the_blocking_method_supplies_a_password_that_changes_in_a_stall(guarded_server: Server, kind: type) -> None:
    provider = FullProvider()

    async def main() -> None:
        client = kind(port=guarded_server.port, credential_provider=provider)
        async with client, redislock.Lock(client, "orders:42", ttl=TTL):
            provider.password = "second"
            await client.config_set("requirepass", "second")
            time.sleep(TTL + 0.5)

        assert provider.loops <= {asyncio.get_running_loop()}

    asyncio.run(main())
