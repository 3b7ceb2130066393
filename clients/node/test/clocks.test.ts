/** A MemoryClient follows the test's clock, and real locks don't. */
import assert from "node:assert/strict";
import { describe, type TestContext, test } from "node:test";
import { install } from "@sinonjs/fake-timers";
import { LockLostError, LockNotGrantedError, Locks } from "redislock-client";
import Redlock, { ExecutionError } from "redislock-client/redlock";
import { MemoryClient } from "redislock-client/testing";
import { start } from "./servers.js";

const logger = { warn() {} };
const HOUR = 3_600_000;
/** `runAllTimers` gives up after so many timers. */
const TIMERS_OF_VITEST = 10_000;

/** This is the library behind the fake timers of Jest and Vitest. */
function fake(t: TestContext, ...others: ("Date" | "performance" | "queueMicrotask")[]) {
  const clock = install({ toFake: ["setTimeout", "clearTimeout", ...others], loopLimit: TIMERS_OF_VITEST });
  t.after(() => clock.uninstall());
  return clock;
}

function setUp() {
  const client = new MemoryClient();
  const events: string[] = [];
  return { client, events, locks: new Locks(client, { wait: 0, logger, onEvent: ({ type }) => events.push(type) }) };
}

/** Each installs a clock, and returns the function that advances it. */
const CLOCKS: Record<string, (t: TestContext) => (ms: number) => unknown> = {
  advanceTimersByTime: (t) => fake(t, "Date", "performance", "queueMicrotask").tick,
  advanceTimersByTimeAsync: (t) => fake(t, "Date").tickAsync,
  "fake timers and the real date": (t) => fake(t).tick,
  "node:test"({ mock }) {
    mock.timers.enable({ apis: ["setTimeout", "Date"] });
    return (ms) => mock.timers.tick(ms);
  },
};

for (const [name, installClock] of Object.entries(CLOCKS)) {
  describe(`a MemoryClient with ${name}`, () => {
    test("a fixed lease expires and tells its holder, and the waiter's renewed lease stays", async (t) => {
      const { locks, events } = setUp();
      const advance = installClock(t);
      const fixed = await locks.acquire("k", { ttl: 60_000, renew: false });
      fixed.signal.addEventListener("abort", () => events.push("abort"));
      const waiter = locks.acquire("k", { wait: Infinity });

      await advance(50_000);
      await fixed.renew();
      await advance(50_000);
      assert.equal(fixed.signal.aborted, false);

      await advance(HOUR);
      const renewed = await waiter;
      assert.deepEqual(events, ["granted", "abort", "expired", "granted"]);
      await assert.rejects(fixed.release(), LockLostError);

      await Promise.all([assert.rejects(locks.acquire("k", { wait: HOUR }), LockNotGrantedError), advance(HOUR)]);
      await renewed.release();
    });

    test("a renewed lease ends at maxHold, after a hand-over, and in a long outage", async (t) => {
      const advance = installClock(t);
      const { locks, client } = setUp();
      const hung = await locks.acquire("hung", { maxHold: 60_000 });
      await (await locks.acquire("left")).handOver();

      await advance(61_000);
      assert.match(hung.signal.reason.message, /maxHold/);
      await advance(HOUR);
      const { signal } = await locks.acquireAll(["hung", "left"]);

      client.isDown = true;
      await advance(15_000);
      assert.equal(signal.aborted, false);
      await advance(15_000);
      assert.equal(signal.aborted, true);
    });

    test("a lease without maxHold outlasts days and short outages, and expires when its renewals end", async (t) => {
      const advance = installClock(t);
      const { locks, client } = setUp();
      const kept = await locks.acquire("kept");
      const handedOver = await locks.acquire("handed over");
      await locks.acquireAll(["lost", "its partner"]);

      await advance(29_000);
      client.isDown = true;
      await advance(15_000);
      client.isDown = false;
      await advance(72 * HOUR);
      await assert.rejects(locks.acquire("kept"), LockNotGrantedError);

      await handedOver.handOver();
      client.lose("lost");
      await assert.rejects(locks.acquire("its partner"), LockNotGrantedError);
      await advance(30_000);
      await locks.acquireAll(["handed over", "its partner"]);
      assert.equal(kept.signal.aborted, false);

      client.isDown = true;
      await advance(30_000);
      assert.equal(kept.signal.aborted, true);
    });

    test("node-redlock's acquire expires, and its using does not", async (t) => {
      const advance = installClock(t);
      const redlock = new Redlock([new MemoryClient()], { logger });
      const lock = await (await redlock.acquire(["fixed"], 60_000)).extend(60_000);

      await redlock.using(["renewed"], 60_000, () => advance(HOUR));
      await assert.rejects(lock.extend(60_000), ExecutionError);
    });
  });
}

test("the signal of a released lock does not abort when its lease would have expired", async (t) => {
  const clock = fake(t, "Date");
  const { locks } = setUp();
  const released = await locks.acquire("released", { renew: false });
  const kept = await locks.acquire("kept", { renew: false });

  await released.release();
  clock.tick(HOUR);

  assert.deepEqual([released.signal.aborted, kept.signal.aborted], [false, true]);
});

test("setSystemTime ends only the fixed leases of a MemoryClient", async (t) => {
  const clock = fake(t, "Date");
  const { locks } = setUp();
  const fixed = await locks.acquire("fixed", { renew: false });
  const renewed = await locks.acquire("renewed");

  clock.setSystemTime(1000 * HOUR);
  await locks.acquire("fixed");
  await assert.rejects(locks.acquire("renewed"), LockNotGrantedError);
  assert.deepEqual([fixed.signal.aborted, renewed.signal.aborted], [true, false]);
});

test("runOnlyPendingTimers keeps a renewed lease, also with a watched signal and an endless waiter", async (t) => {
  const clock = fake(t, "Date");
  const { locks, events } = setUp();
  const renewed = await locks.acquire("k");
  const limited = await locks.acquire("limited", { maxHold: HOUR });
  const signals = [renewed.signal, limited.signal];
  const waiter = locks.acquire("k", { wait: Infinity });

  clock.setSystemTime(1000 * HOUR);
  for (let round = 0; round < 3; round++) clock.runToLast();
  assert.deepEqual(events, ["granted", "granted"]);

  clock.tick(HOUR);
  assert.deepEqual(
    signals.map(({ aborted }) => aborted),
    [false, true],
  );
  await Promise.all([renewed.release(), waiter]);
});

test("runAllTimers ends, and keeps locks that have no maxHold", async (t) => {
  const clock = fake(t, "Date");
  const { locks, client, events } = setUp();
  const held = await Promise.all([3, 30_000].map((ttl) => locks.acquire(`k ${ttl}`, { ttl })));
  const waiter = locks.acquire("k 3", { wait: Infinity });

  await new Redlock([client], { logger }).using(["of node-redlock"], 1000, () => clock.runAll());
  assert.equal(clock.countTimers(), 0);
  assert.deepEqual(events, ["granted", "granted"]);

  for (const lock of held) await lock.release();
  await (await waiter).release();
});

test("runAllTimers runs a lock to its maxHold, and admits an endless waiter", async (t) => {
  const clock = fake(t, "Date");
  const { locks } = setUp();
  const { signal } = await locks.acquire("k", { maxHold: 24 * HOUR });
  const waiter = locks.acquire("k", { wait: Infinity });

  clock.runAll();
  assert.match(signal.reason.message, /maxHold/);
  await (await waiter).release();
});

test("runAllTimers ends although a wait without a limit goes on", async (t) => {
  const clock = fake(t, "Date");
  const { locks } = setUp();
  const fixed = await locks.acquire("k", { ttl: 2 ** 31 - 1, renew: false });
  const waiters = [locks.acquire("k", { wait: Infinity }), locks.acquire("k", { wait: Infinity })];

  clock.runAll();
  for (const waiter of waiters) await (await waiter).release();
  await assert.rejects(fixed.release(), LockLostError);
});

test("real locks ignore a fake clock", async (t) => {
  const server = await start();
  t.after(() => server.stop());
  await server.admin.ping();

  const clock = fake(t, "Date", "performance");
  const locks = new Locks(server.admin);
  const fixed = await locks.acquire("fixed", { ttl: HOUR, renew: false });
  clock.tick(2 * HOUR);
  await fixed.release();

  await locks.using("renewed", { ttl: 4000 }, () =>
    assert.rejects(locks.acquire("renewed", { wait: 4500 }), LockNotGrantedError),
  );
});
