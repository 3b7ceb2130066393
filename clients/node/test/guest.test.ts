/** The package shares its process and its client with the program. */
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import { after, before, describe, type TestContext, test } from "node:test";
import { Redis } from "ioredis";
import { createClient, createSentinel } from "redis";
import { LockLostError, LockNotGrantedError, Locks } from "redislock-client";
import Redlock from "redislock-client/redlock";
import { all, quiet } from "./libraries.js";
import { eventually, type Server, start } from "./servers.js";

describe("as a guest", { concurrency: true }, () => {
  let server: Server;
  before(async () => void (server = await start()));
  after(() => server.stop());

  function connect(t: TestContext): Redis {
    const client = quiet(new Redis(server.port, "127.0.0.1"));
    t.after(() => client.disconnect());
    return client;
  }

  test("a client in MULTI gets no lock, renews none and releases none", async (t) => {
    const client = connect(t);
    const locks = new Locks(client, { wait: 0 });
    const held = await locks.acquire("multi held");
    const fixed = await new Redlock([client]).acquire(["multi fixed"], 60_000);

    await client.multi({ pipeline: false });
    for (const call of [
      () => locks.acquire("multi free"),
      () => locks.acquireAll(["multi a", "multi b"]),
      () => locks.holders("multi held"),
      () => held.renew(),
      () => held.release(),
      () => fixed.extend(60_000),
      () => fixed.release(),
    ]) {
      await assert.rejects(call, /unexpected reply 'QUEUED': the client is in MULTI/);
    }

    // The requests run after all, and so do the releases that have followed them.
    await client.exec();
    assert.equal(await server.admin.exists("multi free", "multi a", "multi b"), 0);
    await locks.using("multi free", {}, () => {});
  });

  test("only a token is a grant or a renewal, and only Null is a refusal or a loss", async (t) => {
    const client = connect(t);
    const locks = new Locks(client, { wait: 0 });
    const one = await locks.acquire("odd");
    const two = await locks.acquireAll(["odd a", "odd b"]);
    const calls = [() => locks.acquire("c"), () => locks.acquireAll(["d", "e"]), () => one.renew(), () => two.renew()];

    // A hook of the program replaces the replies.
    const { sendCommand } = client;
    for (const reply of ["OK", "PENDING", 0, -1, 1.5, "", undefined, [], [7], [1, 0], [1, "OK"], [7, 7, 7]]) {
      client.sendCommand = (command) =>
        /reenter|macquire|renew/i.test(command.name) ? Promise.resolve(reply) : sendCommand.call(client, command);

      for (const call of calls) await assert.rejects(call, /unexpected reply/, `${call} with ${reply}`);
    }

    await Promise.all([one.release(), two.release()]);
  });

  test("node-redis may rename its private members, and locks still get the prefix or are refused", async (t) => {
    const url = `redis://127.0.0.1:${server.port}`;
    const client = await quiet(createClient({ url, keyPrefix: "app:" })).connect();
    t.after(() => client.destroy());

    Object.defineProperty(client, "_keyPrefix", { value: undefined });
    assert.equal(await new Locks(client).using("renamed", {}, () => server.admin.exists("app:renamed")), 1);

    const opaque = Object.assign(createClient({ url }), { multi: () => ({ get() {} }) });
    assert.throws(() => new Locks(opaque), /^TypeError: .*key prefix can't be found/);

    const sentinel = () => createSentinel({ name: "primary", sentinelRootNodes: [{ host: "127.0.0.1", port: 1 }] });
    assert.ok(new Locks(sentinel()));
    assert.throws(() => new Locks(Object.assign(sentinel(), { _execute: undefined })), /^TypeError: .*_execute/);
  });

  test("each command runs in the context of its caller, and the shared reader in none", async (t) => {
    const storage = new AsyncLocalStorage<string>();
    const seen: { name: string; key: string; context: string | undefined }[] = [];

    const traced = (client: Redis): Redis => {
      const { sendCommand, duplicate } = client;
      client.duplicate = ((options: object) => traced(duplicate.call(client, options) as Redis)) as never;
      client.sendCommand = (command) => {
        seen.push({ name: command.name.toLowerCase(), key: `${command.args[0]}`, context: storage.getStore() });
        return sendCommand.call(client, command);
      };
      return client;
    };

    const locks = new Locks(traced(connect(t)));
    const work = (key: string) =>
      locks.using(key, {}, async (lock) => {
        await assert.rejects(locks.acquire(key, { wait: 1 }), LockNotGrantedError);
        await lock.renew();
      });
    await Promise.all(Array.from({ length: 200 }, (_, at) => storage.run(`traced ${at}`, work, `traced ${at}`)));

    // A short wait may be over before it is queued, so only this one is sure to start the reader.
    await storage.run("traced 0", async () => {
      const holder = await locks.acquire("traced 0");
      const waiter = locks.using("traced 0", { wait: 600_000 }, () => {});
      await server.until("traced 0", (info) => info?.waiters === 1);
      await holder.release();
      await waiter;
    });
    assert.ok(seen.some(({ name }) => name === "lock.next"));

    const commands = seen.filter(({ name }) => name.startsWith("lock."));
    assert.ok(commands.length > 800);
    assert.deepEqual(
      commands.filter(({ name, key, context }) => context !== (name === "lock.next" ? undefined : key)),
      [],
    );
  });

  for (const library of all) {
    test(`nothing is renewed after ${library.name} was closed`, async (t) => {
      const { client, close } = await library.open(server.port);
      const lock = await new Locks(client, { ttl: 6000, logger: { warn() {} } }).acquire(t.name);

      const ended = new Promise((resolve) => (client as Redis).once("end", resolve));
      close();
      await ended;

      const { mock } = t.mock.method(client as Redis, "sendCommand");
      await eventually(async () => lock.signal.aborted);
      assert.equal(mock.callCount(), 0);
    });
  }

  test("clients that node-redis derives share one mailbox, and add no listeners", async (t) => {
    const name = "derived";
    const client = await createClient({ url: `redis://127.0.0.1:${server.port}`, name }).connect();
    t.after(() => client.destroy());
    const held = await new Locks(connect(t)).acquire(t.name, { renew: false, ttl: 600_000 });

    const waits: Promise<void>[] = [];
    async function waitThroughCopies(count: number): Promise<void> {
      for (let made = 0; made < count; made++) {
        const copy = client.withAbortSignal(AbortSignal.timeout(600_000));
        waits.push(new Locks(copy).using(t.name, { wait: 600_000 }, () => {}));
      }

      const queued = () => server.admin.call("LOCK.WAITERS", t.name) as Promise<unknown[]>;
      await eventually(async () => (await queued()).length === waits.length);
    }

    await waitThroughCopies(1);
    const listeners = client.listenerCount("end");
    await waitThroughCopies(20);

    const connections = `${await server.admin.client("LIST")}`.split(`name=${name} `).length - 1;
    assert.deepEqual([connections, client.listenerCount("end")], [2, listeners]);

    await held.release();
    await Promise.all(waits);
  });

  test("a fixed lease that is left to expire is no warning, and a release that comes too late is one", async (t) => {
    const warnings: string[] = [];
    const events: string[] = [];
    const logger = { warn: (line: string) => warnings.push(line) };
    const locks = new Locks(connect(t), { logger, onEvent: ({ type }) => events.push(type) });

    const lock = await locks.acquire(t.name, { ttl: 5000, renew: false });
    if (!lock.signal.aborted) await once(lock.signal, "abort");
    await eventually(async () => events.includes("expired"));
    assert.deepEqual(warnings, []);

    await assert.rejects(lock.release(), LockLostError);
    assert.deepEqual([warnings.length, events], [1, ["granted", "expired"]]);
  });
});
