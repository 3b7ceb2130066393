/** The same tests on a MemoryClient and on a server. */
import assert from "node:assert/strict";
import { after, before, describe, type TestContext, test } from "node:test";
import { Redis } from "ioredis";
import {
  type Lock,
  LockLostError,
  LockNotGrantedError,
  Locks,
  LocksClosedError,
  NoAnswerError,
} from "redislock-client";
import Redlock, { ExecutionError, Lock as RedlockLock } from "redislock-client/redlock";
import { MemoryClient } from "redislock-client/testing";
import { quiet } from "./libraries.js";
import { Relay } from "./relay.js";
import { eventually, type Server, start } from "./servers.js";

const logger = { warn() {} };

describe("a double and a server agree", { concurrency: true }, () => {
  let server: Server;
  before(async () => void (server = await start()));
  after(() => server.stop());

  async function inMemory() {
    const client = new MemoryClient();
    return {
      client,
      lose: async (key: string) => client.lose(key),
      goDown: () => (client.isDown = true),
      comeBack: () => (client.isDown = false),
      untilQueued: async () => {},
    };
  }

  async function inServer(t: TestContext) {
    const relay = await Relay.to(server.port);
    const client = quiet(new Redis(relay.port, "127.0.0.1"));
    t.after(() => client.disconnect());
    return {
      client,
      lose: (key: string) => server.admin.call("LOCK.BREAK", key),
      goDown: () => relay.goDown(),
      comeBack: () => (relay.isDown = false),
      untilQueued: (key: string) => server.until(key, (info) => Boolean(info?.waiters)),
    };
  }

  for (const open of [inMemory, inServer]) {
    async function setUp(t: TestContext) {
      const world = await open(t);
      const events: string[] = [];
      const reporting = { logger, onEvent: ({ type }: { type: string }) => events.push(type) };
      const locks = new Locks(world.client, { wait: 60_000, ...reporting });
      const redlock = new Redlock([world.client], { retryCount: 0, ...reporting });
      return { ...world, events, locks, redlock, k: t.name };
    }

    test(`${open.name}: waiters are served in order, with rising tokens`, async (t) => {
      const { locks, untilQueued, k } = await setUp(t);
      const first = await locks.acquireAll([k, `${k} 2`]);
      for (const wait of [0, 20])
        await assert.rejects(locks.acquire(Buffer.from(`${k} 2`), { wait }), LockNotGrantedError);

      const waiters = [1, 2].map(() => locks.using(k, {}, ({ fence }) => fence));
      await untilQueued(k);
      await first.release();

      const [second, third] = await Promise.all(waiters);
      assert.ok(first.fence < second! && second! < third!);
      assert.deepEqual(await locks.holders(k), []);
    });

    test(`${open.name}: permits are counted, and nobody overtakes a large request`, async (t) => {
      const { locks, untilQueued, k } = await setUp(t);
      const six = await locks.acquire(k, { limit: 10, permits: 6 });
      await locks.acquire(k, { limit: 10, label: "one" });
      const five = locks.acquire(k, { limit: 10, permits: 5, label: "five" });
      await untilQueued(k);
      await assert.rejects(locks.acquire(k, { limit: 10, wait: 0 }), LockNotGrantedError);

      await Promise.all([six.release(), five]);
      const holders = (await locks.holders(k)).map(({ label, permits, shared }) => `${label} ${permits} ${shared}`);
      assert.deepEqual(holders, ["one 1 true", "five 5 true"]);
    });

    test(`${open.name}: a cancelled wait is no failure, and takes nothing`, async (t) => {
      const { locks, events, k } = await setUp(t);
      const holder = await locks.acquire(k);

      await assert.rejects(locks.acquire(k, { signal: AbortSignal.timeout(20) }), { name: "TimeoutError" });
      const waits = [1, 2, 3].map(() => assert.rejects(locks.acquire(k), LocksClosedError));
      await Promise.all([...waits, locks.close()]);

      await holder.release();
      assert.deepEqual([await locks.holders(k), events], [[], ["granted", "released"]]);
    });

    test(`${open.name}: a cancelled writer lets in the reader behind it`, async (t) => {
      const { locks, untilQueued, k } = await setUp(t);
      await locks.acquire(k, { shared: true });
      const patience = new AbortController();
      const writer = locks.acquire(k, { signal: patience.signal });
      await untilQueued(k);
      const reader = locks.acquire(k, { shared: true });

      patience.abort(new Error("enough"));

      await Promise.all([assert.rejects(writer, /enough/), reader]);
    });

    test(`${open.name}: a lock is handed over, and then lost`, async (t) => {
      const { locks, events, lose, k } = await setUp(t);
      const first = await locks.acquire(k);
      await assert.rejects(locks.takeOver(k, "anna"), LockLostError);
      const lock = await locks.takeOver(k, await first.handOver());
      assert.equal(lock.fence, first.fence);

      await lose(k);
      await assert.rejects(lock.renew(), LockLostError);
      await assert.rejects(lock.release(), (error) => error === lock.signal.reason);
      assert.deepEqual(events, ["granted", "lost"]);
    });

    test(`${open.name}: fixed leases expire although nobody looks at them`, async (t) => {
      const { locks, redlock, events, k } = await setUp(t);
      await locks.acquire(k, { ttl: 2000, renew: false });
      await (await redlock.acquire([`${k} 2`], 600_000)).extend(2000);

      await eventually(async () => events.length === 4);
      assert.deepEqual(events.sort(), ["expired", "expired", "granted", "granted"]);
      await locks.acquireAll([k, `${k} 2`]);
    });

    test(`${open.name}: an outage is no refusal`, async (t) => {
      const { locks, events, goDown, comeBack, k } = await setUp(t);
      const lock = await locks.acquire(k, { retryFor: 100 });

      goDown();
      await assert.rejects(locks.acquire(k, { wait: 0, retryFor: 100 }), NoAnswerError);
      await assert.rejects(lock.renew(), NoAnswerError);
      await lock.release();
      assert.deepEqual(events, ["granted", "failed"]);

      comeBack();
      await eventually(async () => events.includes("released"));
    });

    test(`${open.name}: a release that never arrives is not reported as released`, async (t) => {
      const { locks, events, goDown, k } = await setUp(t);
      const held = await Promise.all(
        [true, false].map((renew) => locks.acquire(`${k} ${renew}`, { ttl: 4000, renew })),
      );

      goDown();
      await Promise.all(held.map((lock) => lock.release()));
      await eventually(async () => events.length === 4);
      assert.deepEqual(events.sort(), ["expired", "granted", "granted", "lost"]);
    });

    test(`${open.name}: node-redlock's calls`, async (t) => {
      const { redlock, events, lose, k } = await setUp(t);
      const { value, expiration } = await redlock.acquire([k], 600_000);
      await assert.rejects(
        redlock.using([k], 600_000, () => {}),
        ExecutionError,
      );
      await new RedlockLock(redlock, [k], value, [], expiration).release();

      const lock = await redlock.acquire([k], 600_000);
      await lose(k);
      await assert.rejects(lock.extend(600_000), ExecutionError);
      assert.deepEqual(events, ["granted", "refused", "released", "granted", "lost"]);
    });
  }
});

test("a MemoryClient hands guarded writes to the test, while the lock is held", async () => {
  const client = new MemoryClient({ guarded: (...words) => words.join(" ") });
  const lock = await new Locks(client, { logger }).acquire("k");
  assert.equal(await lock.guarded("SET", "n", 1), "SET n 1");

  assert.deepEqual([client.lose("k"), client.lose("k")], [true, false]);
  await assert.rejects(lock.guarded("SET", "n", 2), LockLostError);
  await assert.rejects((await new Locks(new MemoryClient()).acquire("k")).guarded("GET", "n"), /has no data/);
});

test("a mock is pointed to the MemoryClient", () => {
  // The first has the shape of ioredis-mock, and the second that of an automatic mock.
  for (const mock of [
    { duplicate() {}, options: {} },
    { duplicate() {}, call() {}, on() {} },
  ]) {
    assert.throws(() => new Locks(mock), /^TypeError: .*MemoryClient of redislock-client\/testing/);
    assert.throws(() => new Redlock([mock]), /MemoryClient/);
  }
});

/** This compiles only if an object with the public members can take the place of each class. */
type Stub<T> = { [Name in keyof T]: T[Name] };
export const stubsFit = (...stubs: [Stub<Locks>, Stub<Lock>, Stub<Redlock>]): [Locks, Lock, Redlock] => stubs;
