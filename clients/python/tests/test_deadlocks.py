"""A wait inside `with` blocks that would close a cycle ends at once, and no other wait does."""

import asyncio
from functools import partial

import pytest
from conftest import one_of_each

import redislock


@pytest.mark.parametrize("timeout", [None, 600])
@pytest.mark.parametrize("ending", ["False", "with", "no limit"])
@one_of_each
def test_the_wait_that_closes_a_cycle_ends_and_the_other_goes_on(front, one_server, timeout, ending):
    client = front.client(one_server.port)
    lock = partial(redislock.Lock, client, timeout=timeout)
    closing = lock("fork", blocking_timeout=None if ending == "no limit" else 600)
    last_step = closing.acquire if ending == "False" else partial(front.inside, closing, list)

    # The door makes the second wait for the fork only when the first waits for the knife.
    one_server.admin.execute_command("LOCK.ACQUIRE", "door", "test", 600_000)
    second = front.start(partial(front.inside, lock("knife"), partial(front.inside, lock("door"), last_step)))
    front.until(lambda: one_server.waiters("door"))
    first = front.start(partial(front.inside, lock("fork"), partial(front.inside, lock("knife"), lambda: "eaten")))
    front.until(lambda: one_server.waiters("knife"))
    one_server.admin.execute_command("LOCK.RELEASE", "door", "test")

    if ending == "False":
        assert front.result(second) is False
    else:
        with pytest.raises(front.errors.exceptions.LockError, match=r"DEADLOCK.*waits for") as raised:
            front.result(second)
        assert "reentrant" not in str(raised.value)
    assert front.result(first) == "eaten"


@one_of_each
def test_a_block_that_waits_for_its_own_renewed_lock_is_a_deadlock(front, one_server):
    lock = partial(redislock.Lock, front.client(one_server.port), "orders:42")
    with pytest.raises(front.errors.exceptions.LockError, match=r"DEADLOCK.*reentrant=True"):
        front.result(front.start(partial(front.inside, lock(), lock().acquire)))


@one_of_each
def test_a_block_may_wait_for_its_own_lock_to_expire(front, one_server):
    lock = partial(redislock.Lock, front.client(one_server.port), "orders:42", raise_on_release_error=False)
    assert front.do(front.inside(lock(timeout=1), lock(timeout=60).acquire)) is True


@one_of_each
def test_a_lock_outside_of_a_block_may_be_released_by_anybody(front, one_server):
    lock = partial(redislock.Lock, front.client(one_server.port), "orders:42")
    held = lock()

    async def in_a_task():
        return await held.acquire() and await lock().acquire()

    waiter = front.start(in_a_task if front.is_async else lambda: held.acquire() and lock().acquire())
    front.until(lambda: one_server.waiters("orders:42") or waiter.done())
    front.do(lock().do_release(one_server.holders("orders:42")[0]["owner"]))
    assert front.result(waiter)


def test_a_child_task_inherits_no_blocks(one_server):
    async def main():
        async with redislock.asyncio.Redis(port=one_server.port) as client:
            async with client.lock("orders:42"):
                child = asyncio.create_task(client.lock("orders:42", timeout=60).acquire())
                while not one_server.waiters("orders:42") and not child.done():
                    await asyncio.sleep(0.01)
            assert await child

    asyncio.run(main())
