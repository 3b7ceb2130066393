/** Bursts and quarantines on a server with the setting `replicas`. */
import assert from "node:assert/strict";
import { describe, type TestContext, test } from "node:test";
import type { Redis } from "ioredis";
import { LockLostError, LockNotGrantedError, Locks, LockUnavailableError } from "redislock-client";
import Redlock from "redislock-client/redlock";
import { startGroup } from "./groups.js";
import { ioredis } from "./libraries.js";
import { Relay } from "./relay.js";
import { eventually, type Server, start } from "./servers.js";

const logger = { warn() {} };

async function connect(t: TestContext, server: Server) {
  const relay = await Relay.to(server.port);
  const { client, close } = await ioredis.open(relay.port);
  t.after(close);
  return { relay, client, locks: new Locks(client, { logger, ttl: 600_000 }) };
}

const keys = (count: number, prefix: string): string[] => Array.from({ length: count }, (_, at) => `${prefix} ${at}`);
const count = (text: string, words: RegExp): number => text.match(words)?.length ?? 0;

/** Each of these blocks its connection for one round of confirmation. */
const plainRequests = ({ requests }: Relay): number => count(requests, /lock\.reenter/g) - count(requests, /\nVIA\r/g);

test("a lone request needs no mailbox, and a try that uses one can be refused", async (t) => {
  const { primary } = await startGroup(t, 50);
  const { relay, locks } = await connect(t, primary);
  await locks.acquire("lone", { wait: 60_000 });
  assert.equal(relay.sockets.length, 1);

  await Promise.all(keys(30, "burst").map((key) => locks.acquire(key, { wait: 60_000 })));
  assert.ok(plainRequests(relay) <= 6, `${plainRequests(relay)} requests have blocked`);
  await assert.rejects(locks.acquire("lone", { wait: 0 }), LockNotGrantedError);
});

test("a burst needs no mailbox without the setting", async (t) => {
  const server = await start();
  t.after(() => server.stop());
  const { relay, client } = await connect(t, server);
  const warnings: string[] = [];
  const locks = new Locks(client, { logger: { warn: (line) => warnings.push(line) } });

  for (const wait of [0, 60_000]) {
    await Promise.all(keys(100, `wait ${wait}`).map((key) => locks.acquire(key, { wait })));
  }
  assert.doesNotMatch(relay.requests, /LOCK\.NEXT/);
  assert.deepEqual(warnings, []);
});

test("a burst of sessions is not granted faster than it can be bound", async (t) => {
  const { primary } = await startGroup(t, 50);
  const { relay, locks } = await connect(t, primary);

  await Promise.all(keys(20, "session").map((key) => locks.acquire(key, { session: true, wait: 60_000 })));
  assert.ok(plainRequests(relay) >= 20);
});

describe("with a distant replica", { concurrency: true }, () => {
  const CROWD = 100;

  /** Each prepares a crowd of renewals, and returns the function that sets it off. */
  const crowds: Record<string, (locks: Locks, redlock: Redlock) => Promise<() => unknown>> = {
    async "in the background"(locks) {
      await Promise.all(keys(CROWD, "held").map((key) => locks.acquire(key, { ttl: 15_000 })));
      return () => {};
    },
    async "by hand"(locks) {
      const held = await Promise.all(keys(CROWD, "held").map((key) => locks.acquire(key)));
      return () => Promise.allSettled(held.map((lock) => lock.renew()));
    },
    async "of node-redlock"(_, redlock) {
      const held = await Promise.all(keys(CROWD, "held").map((key) => redlock.acquire([key], 600_000)));
      return () => Promise.allSettled(held.map((lock) => lock.extend(600_000)));
    },
    async "for readers that have waited"(locks) {
      const writer = await locks.acquire("read");
      Promise.allSettled(keys(CROWD, "").map(() => locks.acquire("read", { shared: true, wait: 60_000 })));
      await assert.rejects(locks.acquire("read", { wait: 500 }), LockNotGrantedError);
      return () => writer.release();
    },
  };

  for (const [name, prepare] of Object.entries(crowds)) {
    test(`a GET and an urgent renewal get ahead of renewals ${name}`, async (t) => {
      const { primary, link } = await startGroup(t);
      const { relay, client, locks } = await connect(t, primary);

      // With an open mailbox, no reply shows that the server has the setting.
      const urgent = await locks.acquire("urgent", { ttl: 15_000, renew: false });
      locks.acquire("urgent", { wait: Infinity }).catch(() => {});
      await primary.until("urgent", (info) => info?.waiters === 1);
      const setOff = await prepare(locks, new Redlock([client], { logger }));

      const renewals = (): number => count(relay.requests, /LOCK\.RENEW/g);
      link.delay = 100;
      relay.requests = "";
      setOff();
      await eventually(async () => renewals() >= 6);

      await Promise.all([(client as Redis).get("text"), urgent.renew()]);
      assert.ok(renewals() < CROWD / 2, `${renewals()} renewals came first`);
    });
  }

  test("but renewals at a distant server without the setting travel together", async (t) => {
    const server = await start();
    t.after(() => server.stop());
    const { relay, locks } = await connect(t, server);
    const held = await Promise.all(keys(300, "held").map((key) => locks.acquire(key)));

    let answered = 0;
    let mostInFlight = 0;
    relay.delay = 50;
    relay.answer = () => void (mostInFlight = Math.max(mostInFlight, count(relay.requests, /LOCK\.RENEW/g) - answered));

    await Promise.all(held.map((lock) => lock.renew().then(() => answered++)));
    assert.ok(mostInFlight >= 16, `at most ${mostInFlight} were in flight`);
  });
});

describe("in a quarantine", { concurrency: true }, () => {
  async function setUp(t: TestContext) {
    const server = await start();
    t.after(() => server.stop());
    return { server, ...(await connect(t, server)) };
  }
  const QUARANTINE = "-QUARANTINE this server may have lost grants\r\n";

  test("a try fails with LockUnavailableError", async (t) => {
    const { relay, locks } = await setUp(t);
    relay.answer = (request) => (request.includes("lock.reenter") ? QUARANTINE : undefined);

    await assert.rejects(locks.acquire("free", { wait: 0 }), LockUnavailableError);
  });

  test("no reclaim is sent after the release, or when a shorter renewal may have ended the lease", async (t) => {
    const { relay, client, locks } = await setUp(t);
    const redlock = new Redlock([client], { retryCount: 0, logger });
    const lock = await locks.acquire("released");
    const fixed = await redlock.acquire(["shortened"], 600_000);

    relay.answer = (request) => {
      if (!request.includes("LOCK.RENEW")) return undefined;
      relay.answer = undefined;
      lock.release();
      return QUARANTINE;
    };
    await assert.rejects(lock.renew(), LockLostError);
    await lock.release();

    // The reply to the renewal for 3 ms comes when that time is over.
    relay.answer = () => {
      for (const end = performance.now() + 3; performance.now() < end;);
      return QUARANTINE;
    };
    await assert.rejects(fixed.extend(3), /QUARANTINE/);
    assert.doesNotMatch(relay.requests, /RECLAIM/);
  });
});
