"""More busy workers than the gate has permits: few of them sleep, none starves, and eight connections are enough."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any
from unittest import mock

import pytest
import redis
from conftest import Front, one_of_each
from kit.proxy import Proxy
from servers import Server

import redislock
from redislock._acquiring import mailbox
from redislock._connecting import gate
from redislock._runtimes.task_runtime import TaskRuntime

WORKERS = 2 * gate.WIDTH
LOCKS_OF_EACH = 50


def start_workers(front: Front, client: Any, goes_on: Callable[[int], bool]) -> list[Any]:
    """Each takes a lock of its own again and again, and returns how often."""

    def in_a_thread(key: str) -> int:
        count = 0
        while goes_on(count):
            with redislock.Lock(client, key):
                count += 1
        return count

    async def in_a_task(key: str) -> int:
        count = 0
        while goes_on(count):
            async with redislock.Lock(client, key):
                count += 1
        return count

    work = in_a_task if front.is_async else in_a_thread
    return [front.start(partial(work, f"free:{number}")) for number in range(WORKERS)]


@one_of_each
def test_few_commands_sleep_at_the_gate_or_name_a_mailbox(
    front: Front, proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The counts are not to depend on the machine's speed.
    monkeypatch.setattr(gate, "OVERTAKING", 600)
    monkeypatch.setattr(mailbox, "SKIP", 600)
    client = front.client(proxy.port)

    with mock.patch.object(gate.Gate, "enter", autospec=True, side_effect=gate.Gate.enter) as enter:
        workers = start_workers(front, client, lambda count: count < LOCKS_OF_EACH)
        locks = sum(front.result(worker) for worker in workers)

    assert enter.call_count < locks / 2
    assert proxy.count(b"\r\nVIA\r\n") < locks / 2
    assert len([link for link in proxy.links if b"free:" in link.requests]) <= gate.WIDTH


@one_of_each
def test_busy_workers_starve_neither_one_another_nor_a_wait(front: Front, one_server: Server) -> None:
    one_server.call("LOCK.ACQUIRE", "orders:42", "rival", 600_000)
    client = front.client(one_server.port)
    busy = []

    def goes_on(count: int) -> bool:
        if count == 3:
            busy.append(count)
        return not waiter.done() or len(busy) < WORKERS

    waiter = front.start(redislock.Lock(client, "orders:42", timeout=600).acquire)
    workers = start_workers(front, client, goes_on)
    front.until(lambda: len(busy) == WORKERS and one_server.waiters("orders:42"))
    one_server.call("LOCK.RELEASE", "orders:42", "rival")

    assert front.result(waiter)
    assert all(front.result(worker) >= 3 for worker in workers)


def test_an_overtaken_request_gets_a_free_permit_although_other_commands_hang(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gate, "STALL", 600)

    async def main() -> None:
        two = gate.Gate(TaskRuntime(), pool_size=4, timeout_error=redis.TimeoutError)
        hanging, returned = two.try_enter(), two.try_enter()
        request = asyncio.create_task(two.enter(gate.Priority.REQUEST, deadline=0, silence=600))
        await asyncio.sleep(0)

        two.leave(returned)
        overtaking = two.try_enter()
        await asyncio.sleep(0)
        if overtaking:
            two.leave(overtaking)

        assert await asyncio.wait_for(request, 60) not in (None, hanging)

    asyncio.run(main())


def test_no_request_overtakes_a_holder(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gate, "OVERTAKING", 600)

    async def main() -> None:
        one = gate.Gate(TaskRuntime(), pool_size=2, timeout_error=redis.TimeoutError)
        permit = one.try_enter()
        release = asyncio.create_task(one.enter(gate.Priority.HOLDER, deadline=0, silence=600))
        await asyncio.sleep(0)

        one.leave(permit)
        assert one.try_enter() is None
        await release

    asyncio.run(main())
