"""A task that is cancelled leaves no queue position, grant or permit behind, and touches nothing of others."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import redis.asyncio
from conftest import Front
from kit.paths import VERSIONS
from kit.proxy import Proxy
from servers import Server

import redislock
from redislock._connecting import gate

KEY = "lock:order:42"

pytestmark = pytest.mark.parametrize("front", [redis.asyncio.Redis], ids=["redis-asyncio"], indirect=True)


class SlowClient(redis.asyncio.Redis):
    """Holds back the commands with one name until they are cancelled, as a hook that hangs does."""

    slow_command: str | None = None
    held_back = 0
    knows_that_it_waits = False

    async def execute_command(self, *command: Any, **options: Any) -> Any:
        if command[0] == self.slow_command:
            self.held_back += 1
            await asyncio.Event().wait()

        reply = await super().execute_command(*command, **options)
        self.knows_that_it_waits |= "VIA" in command
        return reply


@contextmanager
def holding_back(client: SlowClient, command: str) -> Iterator[None]:
    client.slow_command = command
    yield
    client.slow_command = None


def cancel(front: Front, task: asyncio.Task[Any]) -> None:
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        front.result(task)


def start_waiter(front: Front, server: Server, client: Any, token: str | None = None) -> asyncio.Task[bool]:
    """Returns when the waiter is in the server's queue."""
    earlier = server.waiters(KEY)
    waiter = front.start(lambda: redislock.Lock(client, KEY, timeout=600).acquire(token=token))
    front.until(lambda: server.waiters(KEY) > earlier)
    return waiter


@pytest.mark.parametrize("token", [None, "job-7"])
def test_a_cancelled_wait_leaves_the_queue_while_another_goes_on(front: Front, one_server: Server, token: str | None):
    one_server.admin.execute_command("LOCK.ACQUIRE", KEY, "rival", 600_000)
    client = front.client(one_server.port)
    leaving = start_waiter(front, one_server, client, token)
    # This one keeps the mailbox open. Otherwise its end would also empty the queue.
    staying = start_waiter(front, one_server, client)

    cancel(front, leaving)
    front.until(lambda: one_server.waiters(KEY) == 1)

    one_server.admin.execute_command("LOCK.RELEASE", KEY, "rival")
    assert front.result(staying)


def test_the_cleanup_is_not_repeated_once_the_server_has_answered(front: Front, one_server: Server):
    one_server.admin.execute_command("LOCK.ACQUIRE", KEY, "rival", 600_000)
    client = front.adopt(SlowClient(port=one_server.port))
    waiter = start_waiter(front, one_server, client)

    # After a request without a reply, the release is rightly repeated.
    front.until(lambda: client.knows_that_it_waits)
    cancel(front, waiter)
    assert one_server.waiters(KEY) == 0

    # The background would send its release after a second.
    with holding_back(client, "LOCK.RELEASE"):
        front.sleep(1.5)

    assert client.held_back == 0


def test_a_cancelled_request_leaves_another_holder_of_its_token_alone(front: Front, proxy: Proxy, one_server: Server):
    one_server.admin.execute_command("LOCK.ACQUIRE", KEY, "job-7", 600_000)
    lock = front.lock(proxy.port, KEY, timeout=600)
    assert front.do(lock.locked())

    proxy.silence()
    request = front.start(lambda: lock.acquire(token="job-7"))
    front.until(lambda: proxy.count(b"LOCK.ACQUIRE"))
    cancel(front, request)

    assert [holder["owner"] for holder in one_server.holders(KEY)] == ["job-7"]


def test_a_second_cancellation_does_not_stop_the_cleanup(front: Front, one_server: Server):
    one_server.admin.execute_command("LOCK.ACQUIRE", KEY, "rival", 600_000)
    client = front.adopt(SlowClient(port=one_server.port))
    leaving = start_waiter(front, one_server, client)
    start_waiter(front, one_server, client)

    with holding_back(client, "LOCK.RELEASE"):
        leaving.cancel()
        front.until(lambda: client.held_back)
        cancel(front, leaving)

    front.until(lambda: one_server.waiters(KEY) == 1)


def test_a_waiter_that_is_cancelled_while_it_queues_again_lets_the_next_one_ask(front: Front):
    with Server(VERSIONS[0], settings=["quarantine", "no"]) as server:
        server.admin.execute_command("LOCK.ACQUIRE", KEY, "rival", 600_000)
        client = front.adopt(SlowClient(port=server.port))
        first = start_waiter(front, server, client)
        start_waiter(front, server, client)

        # The server forgets its queue, so the waiters ask again in their old order.
        with holding_back(client, "LOCK.REENTER"):
            server.admin.execute_command("REPLICAOF", "127.0.0.1", server.port)
            server.admin.execute_command("REPLICAOF", "NO", "ONE")
            front.until(lambda: client.held_back)

        cancel(front, first)

        front.until(lambda: server.waiters(KEY) == 1)


def test_a_cancelled_release_goes_on_in_the_background(front: Front, one_server: Server):
    client = front.adopt(SlowClient(port=one_server.port))
    lock = front.enter(redislock.Lock(client, KEY, timeout=600))

    with holding_back(client, "LOCK.RELEASE"):
        release = front.start(lock.release)
        front.until(lambda: client.held_back)
        cancel(front, release)

    front.until(lambda: not one_server.holders(KEY))


@pytest.mark.parametrize("order", ["oldest first", "newest first"])
def test_cancelled_calls_give_back_their_permits(
    front: Front, one_server: Server, monkeypatch: pytest.MonkeyPatch, order: str
):
    # Otherwise the gate would take a permit that is never given back for that of a hung command, and replace it.
    monkeypatch.setattr(gate, "STALL", 600)
    client = front.adopt(SlowClient(port=one_server.port))
    lock = redislock.Lock(client, KEY, timeout=600)

    # The first of these get all permits, and the others wait for one.
    with holding_back(client, "EXISTS"):
        calls = [front.start(lock.locked) for _ in range(3 * gate.WIDTH)]
        front.until(lambda: client.held_back == gate.WIDTH)

        for call in calls if order == "oldest first" else reversed(calls):
            call.cancel()
        front.until(lambda: all(call.done() for call in calls))

    assert front.result(front.start(lock.acquire))
