/** The program decides how long a call waits for a server that is away. */
import assert from "node:assert/strict";
import type { EventEmitter } from "node:events";
import { after, before, describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Redis } from "ioredis";
import { createClient, createSentinel } from "redis";
import { type Client, type LockEvent, type LockOptions, Locks, LockUnavailableError } from "redislock-client";
import Redlock from "redislock-client/redlock";
import { quiet } from "./libraries.js";
import { Relay } from "./relay.js";
import { eventually, run, type Server, start } from "./servers.js";

type Open = (t: TestContext, port: number) => Promise<Client>;

const ioredis =
  (options: object): Open =>
  async (t, port) => {
    const client = quiet(new Redis(port, "127.0.0.1", { lazyConnect: true, retryStrategy: () => 100, ...options }));
    t.after(() => client.disconnect());
    await client.connect();
    return client;
  };

const nodeRedis =
  (options: object): Open =>
  (t, port) => {
    const client = quiet(createClient({ socket: { host: "127.0.0.1", port, reconnectStrategy: 100 }, ...options }));
    t.after(() => client.destroy());
    return client.connect();
  };

const behindSentinel =
  (nodeClientOptions: object): Open =>
  async (t, port) => {
    const sentinel = await run(`sentinel monitor locks 127.0.0.1 ${port} 2`);
    const sentinelRootNodes = [{ host: "127.0.0.1", port: sentinel.port }];
    const client = quiet(createSentinel({ name: "locks", sentinelRootNodes, nodeClientOptions }));
    t.after(() => client.destroy().finally(() => sentinel.stop()));
    return client.connect();
  };

const IMPATIENT: Record<string, [Open, LockOptions]> = {
  "ioredis without an offline queue": [ioredis({ enableOfflineQueue: false }), {}],
  "ioredis without retries": [ioredis({ maxRetriesPerRequest: 0 }), {}],
  "ioredis with a timeout": [ioredis({ commandTimeout: 1500 }), {}],
  "node-redis without an offline queue": [nodeRedis({ disableOfflineQueue: true }), {}],
  "createSentinel without an offline queue": [behindSentinel({ disableOfflineQueue: true }), {}],
  "node-redis with a timeout": [nodeRedis({ commandOptions: { timeout: 1500 } }), {}],
  "ioredis with a short retryFor": [ioredis({}), { retryFor: 200 }],
  "node-redis with retryFor 0": [nodeRedis({}), { retryFor: 0 }],
};

describe("while the server is away", { concurrency: true }, () => {
  let server: Server;
  before(async () => void (server = await start()));
  after(() => server.stop());

  async function setUp(t: TestContext, open: Open, options: LockOptions = {}) {
    const relay = await Relay.to(server.port);
    const client = await open(t, relay.port);
    const events: LockEvent[] = [];
    const reporting = { logger: { warn() {} }, onEvent: (event: LockEvent) => events.push(event) };

    async function goDown(): Promise<void> {
      const event = "getMasterNode" in client ? "client-error" : "reconnecting";
      relay.refuse();
      await new Promise((resolve) => (client as unknown as EventEmitter).once(event, resolve));
    }

    const locks = new Locks(client, { wait: 0, ttl: 600_000, ...reporting, ...options });
    return { relay, client, events, locks, goDown };
  }

  for (const [name, [open, options]] of Object.entries(IMPATIENT)) {
    test(`${name} gives up before a patient call does, and its release goes on`, async (t) => {
      const { relay, client, events, locks, goDown } = await setUp(t, open, options);
      const redlock = new Redlock([client], { retryCount: 0, ...options });
      const kept = await locks.acquire(`${name} kept`, { wait: 60_000 });
      const released = await locks.acquire(name, { wait: 60_000 });
      const fixed = await redlock.acquire([`${name} fixed`], 600_000, { retryCount: -1 });
      await goDown();

      const calls = [
        locks.acquire(`${name} free`),
        locks.acquire(`${name} free`, { wait: 300 }),
        locks.holders(name),
        locks.takeOver(name, "anna"),
        locks.takeOver(name, "anna", { wait: 300 }),
        kept.renew(),
        kept.guarded("SET", "never", 1),
        redlock.acquire([`${name} free`], 600_000),
        fixed.extend(600_000),
      ];
      const impatient = Promise.all([...calls.map((call) => assert.rejects(call)), released.release()]);
      const patient = locks.acquire(`${name} free`, { retryFor: 4800 }).catch(() => "the patient call");
      assert.notEqual(await Promise.race([impatient, patient]), "the patient call");

      const failures = events.filter(({ type, error }) => type === "failed" && error instanceof Error);
      assert.equal(failures.length, 2);

      await relay.listen();
      await eventually(async () => (await server.info(name)) === null);
      assert.equal(kept.signal.aborted, false);
    });
  }

  test("a long retryFor outlasts more than five seconds, whatever the client's settings", async (t) => {
    const { relay, locks, goDown } = await setUp(t, ioredis({ enableOfflineQueue: false }), { retryFor: 60_000 });
    const lock = await locks.acquire(t.name);
    await goDown();

    const calls = Promise.all([locks.acquire(`${t.name} free`), lock.renew(), locks.holders(t.name)]);
    await sleep(6000);
    await relay.listen();
    await calls;
  });

  test("transient replies are retried for a client that fails fast, but not with retryFor 0", async (t) => {
    const { relay, locks } = await setUp(t, ioredis({ enableOfflineQueue: false }));
    const errors = ["-LOADING not now\r\n", "-ERR max number of clients reached\r\n", "-LOADING not now\r\n"];
    relay.answer = (request) => (request.includes("reenter") ? errors.pop() : undefined);

    await assert.rejects(locks.acquire(t.name, { retryFor: 0 }), LockUnavailableError);
    assert.equal(errors.length, 2);
    await locks.using(t.name, {}, () => assert.deepEqual(errors, []));
  });

  test("a grant that comes after retryFor is released", async (t) => {
    const { relay, locks } = await setUp(t, ioredis({}), { retryFor: 100 });
    relay.delay = 3000;

    await assert.rejects(locks.acquire(t.name), /no answer within 100 ms/);
    await eventually(async () => relay.requests.includes("lock.release") && (await server.info(t.name)) === null);
  });
});
