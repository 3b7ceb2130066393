"""Servers, and the four clients that a lock may be used with."""

import asyncio
import inspect
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import redis.asyncio
import valkey.asyncio
from proxy import Proxy
from servers import VERSIONS, Server, until

import redislock


@pytest.fixture(scope="session", params=VERSIONS)
def any_server(request: pytest.FixtureRequest) -> Iterator[Server]:
    with Server(request.param) as server:
        yield server


@pytest.fixture
def server(any_server: Server) -> Server:
    """Each of the servers, empty."""
    any_server.admin.flushall()
    return any_server


@pytest.fixture(scope="session")
def new_server() -> Iterator[Server]:
    with Server(VERSIONS[0]) as server:
        yield server


@pytest.fixture
def one_server(new_server: Server) -> Server:
    """A server, empty, for what doesn't depend on its version."""
    new_server.admin.flushall()
    return new_server


@pytest.fixture
def proxy(one_server: Server) -> Iterator[Proxy]:
    with Proxy(one_server.port) as proxy:
        yield proxy


class Front:
    """A client, blocking or not, and locks on it. `do` gives the result of a call in either case."""

    def __init__(self, kind: Any):
        self.kind = kind
        self.errors = redis if issubclass(kind, (redis.Redis, redis.asyncio.Redis)) else valkey
        self.is_async = inspect.iscoroutinefunction(kind.execute_command)
        self._loop = asyncio.new_event_loop() if self.is_async else None
        self._clients: list[Any] = []

    def client(self, port: int, **options: Any) -> Any:
        self._clients.append(self.kind(port=port, **options))
        return self._clients[-1]

    def lock(self, port: int, name: str = "orders:42", **options: Any) -> Any:
        return redislock.Lock(self.client(port), name, **options)

    def do(self, result: Any) -> Any:
        return self._loop.run_until_complete(result) if inspect.isawaitable(result) else result

    def enter(self, lock: Any) -> Any:
        return self.do(lock.__aenter__() if self.is_async else lock.__enter__())

    def leave(self, lock: Any, raised: BaseException | None = None) -> Any:
        return self.do((lock.__aexit__ if self.is_async else lock.__exit__)(raised and type(raised), raised, None))

    def sleep(self, seconds: float) -> None:
        """Lets time pass, in which the event loop goes on."""
        self.do(asyncio.sleep(seconds) if self.is_async else time.sleep(seconds))

    def until(self, condition: Callable[[], object]) -> None:
        until(lambda: self.sleep(0.01) or condition())

    def close(self) -> None:
        for client in self._clients:
            self.do(client.aclose() if self.is_async else client.close())
        if self._loop is not None:
            # As asyncio.run() does at its end.
            tasks = asyncio.all_tasks(self._loop)
            for task in tasks:
                task.cancel()
            self._loop.run_until_complete(asyncio.wait(tasks)) if tasks else None
            self._loop.run_until_complete(self._loop.shutdown_asyncgens())
            self._loop.close()


CLIENTS = {
    "redis": redis.Redis,
    "redis-asyncio": redis.asyncio.Redis,
    "valkey": valkey.Valkey,
    "valkey-asyncio": valkey.asyncio.Valkey,
}

# For tests that take their time: one client that blocks, and one that doesn't, from either library.
one_of_each = pytest.mark.parametrize(
    "front", [redis.Redis, valkey.asyncio.Valkey], ids=["redis", "valkey-asyncio"], indirect=True
)


@pytest.fixture(params=CLIENTS.values(), ids=CLIENTS)
def front(request: pytest.FixtureRequest) -> Iterator[Front]:
    front = Front(request.param)
    yield front
    front.close()
