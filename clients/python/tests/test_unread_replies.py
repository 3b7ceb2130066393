"""A pipeline that fails in a response callback can leave replies unread. None of them is a grant."""

import asyncio
from contextlib import suppress

import pytest
import valkey.asyncio

import redislock


def after_failed_pipeline(server, unread, call):
    """Makes a call with a client whose next replies are those to so many INCR: 1, 2 and so on."""
    server.admin.set("price", "unknown")

    async def main():
        async with valkey.asyncio.Valkey(port=server.port) as client:
            client.set_response_callback("GET", lambda reply, **_: int(reply))
            pipeline = client.pipeline(transaction=False).get("price")
            for _ in range(unread):
                pipeline.incr("visits")

            with pytest.raises(ValueError, match="unknown"):
                await pipeline.execute()
            return await call(client)

    return asyncio.run(main())


@pytest.mark.parametrize("unread", [1, 2])
@pytest.mark.parametrize("is_free", [False, True])
def test_a_try_for_several_keys_gets_the_true_answer(one_server, unread, is_free):
    if not is_free:
        one_server.call("LOCK.ACQUIRE", "a", "rival", 600_000)

    async def try_both(client):
        lock = redislock.Lock(client, ["a", "b"], timeout=600)
        return [lock.fence] if await lock.acquire(blocking=False) else []

    fences = after_failed_pipeline(one_server, unread, try_both)
    assert fences == [holder["fence"] for holder in one_server.holders("b")]
    assert bool(fences) == is_free


@pytest.mark.parametrize("unread", [1, 2])
@pytest.mark.parametrize("timeout", [2, 600])
def test_a_try_with_a_token_gets_no_grant(one_server, unread, timeout):
    one_server.call("LOCK.ACQUIRE", "a", "rival", 600_000)

    async def try_twice(client):
        with suppress(valkey.InvalidResponse):
            assert not await redislock.Lock(client, "a", timeout=timeout).acquire(blocking=False, token="job-7")

        await client.connection_pool.disconnect()
        assert await redislock.Lock(client, "b", timeout=600).acquire(blocking=False, token="job-7")

    after_failed_pipeline(one_server, unread, try_twice)
