"""Servers, and the four clients that a lock may be used with."""

import asyncio
import inspect
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Any

import pytest
import redis.asyncio
import valkey.asyncio
from kit.paths import VERSIONS
from kit.proxy import Proxy
from kit.waiting import until
from servers import Server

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


@pytest.fixture
def cluster() -> Iterator[tuple[Server, Server]]:
    """Two nodes, of which the first has all slots."""
    first, second = (Server(VERSIONS[0], "--cluster-enabled", "yes") for _ in range(2))
    with first, second:
        # While both claim a slot that moves, the one with the higher epoch gets it.
        first.admin.execute_command("CLUSTER SET-CONFIG-EPOCH", 1)
        second.admin.execute_command("CLUSTER SET-CONFIG-EPOCH", 2)
        first.admin.execute_command("CLUSTER ADDSLOTS", *range(16384))
        first.admin.execute_command("CLUSTER MEET", "127.0.0.1", second.port)
        for node in (first, second):
            until(lambda node=node: node.admin.execute_command("CLUSTER INFO")["cluster_state"] == "ok")
        yield first, second


class Front:
    """A client, blocking or not, and locks on it. `do` gives the result of a call in either case."""

    def __init__(self, kind: Any):
        self.kind = kind
        self.errors = valkey if kind.__module__.startswith("valkey") else redis
        self.is_async = inspect.iscoroutinefunction(kind.execute_command)
        self.library = self.errors.asyncio if self.is_async else self.errors
        self._loop = asyncio.new_event_loop() if self.is_async else None
        self._clients: list[Any] = []

    def client(self, port: int, **options: Any) -> Any:
        return self.adopt(self.kind(port=port, **options))

    def lock(self, port: int, name: str = "orders:42", **options: Any) -> Any:
        return redislock.Lock(self.client(port), name, **options)

    def do(self, result: Any) -> Any:
        return self._loop.run_until_complete(result) if inspect.isawaitable(result) else result

    def enter(self, lock: Any) -> Any:
        return self.do(lock.__aenter__() if self.is_async else lock.__enter__())

    def leave(self, lock: Any, raised: BaseException | None = None) -> Any:
        return self.do((lock.__aexit__ if self.is_async else lock.__exit__)(raised and type(raised), raised, None))

    def start(self, call: Callable[[], Any]) -> Any:
        """Makes a call in a thread or task of its own, and returns a future."""
        if self.is_async:
            return self._loop.create_task(call())
        outcome = Future()

        def run() -> None:
            try:
                outcome.set_result(call())
            except Exception as error:
                outcome.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        return outcome

    def result(self, future: Any) -> Any:
        self.until(future.done)
        return future.result()

    def inside(self, lock: Any, call: Callable[[], Any]) -> Any:
        """Makes a call in a `with` block of the lock. With asyncio this is a coroutine."""

        async def in_a_task() -> Any:
            async with lock:
                result = call()
                return await result if inspect.isawaitable(result) else result

        if self.is_async:
            return in_a_task()
        with lock:
            return call()

    def adopt(self, client: Any) -> Any:
        """Has a client closed at the end of the test."""
        self._clients.append(client)
        return client

    def sleep(self, seconds: float) -> None:
        """Lets time pass, in which the event loop goes on."""
        self.do(asyncio.sleep(seconds) if self.is_async else time.sleep(seconds))

    def until(self, condition: Callable[[], object]) -> None:
        until(lambda: self.sleep(0.01) or condition())

    def close(self) -> None:
        if self._loop is None:
            for client in self._clients:
                client.close()
            return

        # As asyncio.run() does at its end. This comes first, since a task could make a closed client connect again.
        while tasks := asyncio.all_tasks(self._loop):
            for task in tasks:
                task.cancel()
            self._loop.run_until_complete(asyncio.wait(tasks))
        self._loop.run_until_complete(self._loop.shutdown_asyncgens())

        for client in self._clients:
            self.do(client.aclose())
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

cluster_clients = pytest.mark.parametrize(
    "front",
    [redis.RedisCluster, redis.asyncio.RedisCluster, valkey.ValkeyCluster, valkey.asyncio.ValkeyCluster],
    ids=["redis", "redis-asyncio", "valkey", "valkey-asyncio"],
    indirect=True,
)

# The package's own clients.
own_clients = pytest.mark.parametrize(
    "front", [redislock.Redis, redislock.asyncio.Redis], ids=["redislock", "redislock-asyncio"], indirect=True
)


@pytest.fixture(params=CLIENTS.values(), ids=CLIENTS)
def front(request: pytest.FixtureRequest) -> Iterator[Front]:
    front = Front(request.param)
    yield front
    front.close()
