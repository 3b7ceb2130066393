// Contenders of the Node.js package, and of redis-semaphore, for one key. Arguments: key, log, turns.
import { setTimeout as pause } from "node:timers/promises";
import { Redis } from "ioredis";
import { Mutex } from "redis-semaphore";
import { Locks } from "redislock-client";

const [key, log, turns] = process.argv.slice(2);
const redis = new Redis(process.env.REDIS_URL);
const locks = new Locks(redis, { wait: Infinity });
// redis-semaphore puts this before its keys.
const name = key.replace(/^mutex:/, "");

async function contend(contender, acquire) {
  for (let turn = 0; turn < Number(turns); turn++) {
    const lock = await acquire();
    await redis.rpush(log, `+${contender}`);
    await pause(1);
    await redis.rpush(log, `-${contender}`);
    await lock.release();
  }
}

const numbers = (count) => [...Array(count).keys()];
await Promise.all([
  ...numbers(10).map((number) => contend(`node ${number}`, () => locks.acquire(key))),
  ...numbers(3).map((number) =>
    contend(`old redis-semaphore ${number}`, async () => {
      const mutex = new Mutex(redis, name, { acquireTimeout: 240_000, retryInterval: 20 });
      await mutex.acquire();
      return mutex;
    }),
  ),
]);
await redis.quit();
