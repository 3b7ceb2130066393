import asyncio
import redis.asyncio
import redislock


async def main():
    client = redis.asyncio.Redis()
    async with client.lock("orders:42", timeout=10, lock_class=redislock.Lock) as lock:
        print(await lock.owned())
    await client.aclose()


asyncio.run(main())
