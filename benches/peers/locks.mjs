// The contestants of `make bench-peers` that are written for Node.js: `WHAT NAME URLS NUMBER`. What it understands is
// said in contestants.py, which starts it in the folder that has the packages.
import { createInterface } from "node:readline";
import { setImmediate as nextIteration, setTimeout as sleep } from "node:timers/promises";
import { Redis } from "ioredis";
import { Mutex, RedlockMutex } from "redis-semaphore";
import { Locks } from "redislock-client";
import * as redlock from "redlock";

const KEY = "contested";
// The lease, in milliseconds. Nobody is to lose a lock in the middle of a measurement.
const LEASE = 30_000;
// Who has released the lock comes back within this time, at any moment. It is as long as the longest fixed pause of
// those who ask again and again: otherwise they would fall into step with each other.
const RETURN = 100;
// For how long each one works with the lock, so that all others wait again.
const WORK = RETURN + 2;
// Between two looks, or two who arrive.
const STEP = 2;
// For how long a hot key is held.
const HOT_WORK = 1;
// How many locks each of many workers takes in one batch.
const LOCKS_PER_WORKER = 20;

const contestants = {
  redislock([client], ttl) {
    const locks = new Locks(client, { ttl, wait: Infinity, renew: false });
    return (key) => holder(() => locks.acquire(key));
  },
  "node-redlock"(clients, ttl) {
    const Redlock = redlock.default.default ?? redlock.default;
    const locker = new Redlock(clients, { retryCount: -1 });
    // A vote that was lost is told as an error, too.
    locker.on("error", () => {});
    return (key) => holder(() => locker.acquire([key], ttl));
  },
  "redis-semaphore"(clients, lockTimeout) {
    const options = { lockTimeout, acquireTimeout: 600_000, refreshInterval: 0 };
    return (key) =>
      clients.length > 1 ? new RedlockMutex(clients, key, options) : new Mutex(clients[0], key, options);
  },
};

// The libraries whose acquire gives what is to be released.
function holder(acquire) {
  let lock;
  return {
    acquire: async () => void (lock = await acquire()),
    release: () => lock.release(),
  };
}

const micros = (since) => (performance.now() - since) * 1000;
const say = (answer) => console.log(JSON.stringify(answer));

async function alone(make, orders) {
  const lock = make(KEY);
  say([]);
  for await (const order of orders) {
    const [count, seconds] = order.split(" ").map(Number);
    const [began, pairs] = [performance.now(), []];
    while (pairs.length < count && micros(began) / 1e6 < seconds) {
      const start = performance.now();
      await lock.acquire();
      await lock.release();
      pairs.push(micros(start));
    }
    say(pairs);
  }
}

async function many(make, orders, workers) {
  const locks = Array.from({ length: workers }, (_, worker) => make(`free:${worker}`));
  say([]);

  async function work(lock) {
    for (let taken = 0; taken < LOCKS_PER_WORKER; taken += 1) {
      await lock.acquire();
      await lock.release();
    }
  }

  for await (const order of orders) {
    const [count, seconds] = order.split(" ").map(Number);
    const began = performance.now();
    const times = [];

    while (times.length < count && micros(began) / 1e6 < seconds) {
      const start = performance.now();
      await Promise.all(locks.map(work));
      times.push(micros(start) / (workers * LOCKS_PER_WORKER));
    }
    say(times);
  }
}

// Timers fire together once a millisecond. If one of them ended the work, a poll would follow each release at once.
async function workWithTheLock() {
  await sleep(WORK);

  const end = performance.now() + Math.random();
  while (performance.now() < end) await nextIteration();
}

// Those who want one lock, and what was seen of them.
class Line {
  // The requests that wait, in the order in which they were made.
  waiting = new Set();
  requests = 0;
  runs = false;
  // How long each hand-off took, and which part of the queue was passed over.
  handOffs = [];
  // Who is told when the next one has the lock, or when the measurement begins.
  granted = () => {};
  started = () => {};

  // One of them: it asks, works, gives back, and comes again when somebody else has the lock.
  async turns(lock) {
    for (;;) {
      const request = (this.requests += 1);
      this.waiting.add(request);
      await lock.acquire();
      if (this.released !== undefined) this.handOffs.push([micros(this.released), this.passedOver(request)]);
      this.waiting.delete(request);
      this.granted();
      await workWithTheLock();
      if (!this.runs) await new Promise((resolve) => (this.started = resolve));
      const next = new Promise((resolve) => (this.granted = resolve));
      this.released = performance.now();
      await lock.release();
      await next;
      await sleep(Math.random() * RETURN);
    }
  }

  passedOver(request) {
    let earlier = 0;
    for (const other of this.waiting) if (other < request) earlier += 1;
    return earlier / this.waiting.size;
  }
}

async function line(make, orders, waiters) {
  const crowd = new Line();
  const first = new Promise((resolve) => (crowd.granted = resolve));
  crowd.turns(make(KEY));
  await first;
  for (let waiter = 0; waiter < waiters; waiter += 1) {
    crowd.turns(make(KEY));
    // Each comes on a connection of its own, and they are to arrive in the order in which they ask.
    if (waiter % (1 + Math.floor(waiters / 500)) === 0) await sleep(STEP);
  }
  say([]);
  for await (const order of orders) {
    const [count, seconds] = order.split(" ").map(Number);
    crowd.handOffs = [];
    crowd.runs = true;
    crowd.started();
    const start = performance.now();
    while (crowd.handOffs.length < count) {
      // A few must be seen, though that takes longer; but not for ever.
      if (micros(start) / 1e6 > seconds * (crowd.handOffs.length >= count / 8 ? 1 : 5)) break;
      await sleep(STEP);
    }
    crowd.runs = false;
    say(crowd.handOffs);
  }
}

async function hot(make, orders, workers) {
  const locks = Array.from({ length: workers }, () => make(KEY));
  say([]);
  const [, seconds] = (await orders.next()).value.split(" ").map(Number);
  const end = performance.now() + seconds * 1000;
  const waits = [];

  async function work(lock) {
    while (performance.now() < end) {
      const start = performance.now();
      await lock.acquire();
      waits.push((Math.min(performance.now(), end) - start) * 1000);

      await sleep(HOT_WORK);
      await lock.release();
    }
  }

  await Promise.all(locks.map(work));
  say(waits);
  await orders.next();
}

const [what, name, urls, number] = process.argv.slice(1);

const clients = urls.split(",").map((url) => new Redis(url));
// A server that was stopped is no reason to end.
for (const client of clients) client.on("error", () => {});

const make = contestants[name](clients, LEASE);
const orders = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
await { alone, many, line, hot }[what](make, orders, Number(number));
process.exit();
