/** Settings of a client that are right for other commands, and would be wrong for locks. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { connect } from "node:net";
import { after, before, describe, test } from "node:test";
import { promisify } from "node:util";
import { Redis } from "ioredis";
import { createClient, createClientPool } from "redis";
import { createClient as createClient4, createCluster as createCluster4 } from "redis-4";
import { type Client, LockNotGrantedError, Locks, LockUnavailableError } from "redislock-client";
import { all, current, ioredis, nodeRedis, quiet } from "./libraries.js";
import { eventually, hasGuard, run, type Server, start } from "./servers.js";

describe("a client's settings", () => {
  let server: Server;
  before(async () => void (server = await start()));
  after(() => server.stop());

  /** Waits longer than the client's timeouts, while the lock is held under its full name. */
  async function waits(client: Client, k: string, name: string): Promise<void> {
    const opened = await ioredis.open(server.port);
    const first = await new Locks(opened.client).acquire(name);
    const waiting = new Locks(client).acquire(k);
    await server.until(name, (info) => info?.waiters === 1);
    const connection = async () =>
      String(await server.admin.call("LOCK.WAITERS", name))
        .split(",")
        .at(-1);
    const waitsOn = await connection();
    await new Promise((resolve) => setTimeout(resolve, 2200));
    assert.equal(await connection(), waitsOn);
    await first.release();
    const lock = await waiting;
    assert.equal((await server.info(name))!.holders[0]!.fence, lock.fence);
    if (hasGuard) {
      await lock.guarded("SET", `${k}:value`, "v");
      assert.equal(await server.admin.get(`${name}:value`), "v");
      await lock.guarded("DEL", `${k}:value`);
      assert.equal(await server.admin.get(`${name}:value`), null);
    }
    await assert.rejects(lock.guarded("EVAL", "return 1", 0), /key prefix/);
    await lock.release();
    opened.close();
  }

  test("ioredis: timeouts, prefix, pipelining, numbers as text", async ({ name: k }) => {
    const client = new Redis(server.port, "127.0.0.1", {
      commandTimeout: 2000,
      socketTimeout: 2000,
      keyPrefix: "app:",
      enableAutoPipelining: true,
      stringNumbers: true,
      replyMapping: "resp3",
    });
    await waits(client, k, `app:${k}`);
    client.disconnect();
  });

  test("ioredis: prefix and numbers as text, without pipelining", async ({ name: k }) => {
    const client = new Redis(server.port, "127.0.0.1", { keyPrefix: "app:", stringNumbers: true });
    await waits(client, k, `app:${k}`);
    client.disconnect();
  });

  test("ioredis: a release does not overtake a write that waits for its pipeline", async ({ name: k }) => {
    const client = new Redis(server.port, "127.0.0.1", { enableAutoPipelining: true });
    const lock = await new Locks(client).acquire(k);
    const [wasHeld] = await Promise.all([client.pexpire(k, 60_000), lock.release()]);
    assert.equal(wasHeld, 1);
    client.disconnect();
  });

  for (const library of all.filter(({ name }) => name.startsWith("ioredis"))) {
    test(`${library.name}: the slow \`call\` is used only where it works in an unknown way`, async (t) => {
      for (const isKnown of [true, false]) {
        const opened = await library.open(server.port);
        const client = opened.client as Redis;
        if (!isKnown) client.call = client.call.bind(client);
        const locks = new Locks(client);
        await client.ping();
        const { mock } = t.mock.method(client, "call");
        for (const key of ["größe", Buffer.from([255, 0, 13, 10])]) {
          assert.equal(await locks.using(key, {}, () => server.admin.exists(key)), 1);
        }
        assert.equal(mock.callCount(), isKnown ? 0 : 4);
        opened.close();
      }
    });
  }

  test("node-redis: timeouts, prefix, types", async ({ name: k }) => {
    const client = await quiet(
      createClient({
        url: `redis://127.0.0.1:${server.port}`,
        socket: { socketTimeout: 2000 },
        commandOptions: { timeout: 2000, rejectInFlight: true, typeMapping: { 36: Buffer, 58: String } },
        pingInterval: 100,
        keyPrefix: "app:",
      }),
    ).connect();
    await waits(client, k, `app:${k}`);
    client.destroy();
  });

  test("a database chosen by SELECT is where it waits, too", async ({ name: k }) => {
    const [first, second] = [
      new Redis(server.port, "127.0.0.1"),
      quiet(createClient({ url: `redis://127.0.0.1:${server.port}/1` })),
    ];
    await second.connect();
    // The second time there are connections already, to the database from before.
    for (const database of [3, 4]) {
      await Promise.all([first.select(database), second.select(database)]);
      for (const [holder, waiter] of [
        [first, second],
        [second, first],
      ] as const) {
        const lock = await new Locks(holder).acquire(k);
        await assert.rejects(new Locks(waiter).acquire(k, { wait: 50 }), LockNotGrantedError);
        const waiting = new Locks(waiter).acquire(k, { ttl: 5000 });
        await new Promise((resolve) => setTimeout(resolve, 50));
        await lock.release();
        const next = await waiting;
        if (hasGuard) await next.guarded("SET", "value", 1);
        await next.release();
        await new Locks(waiter).using(k, { session: true, wait: 0 }, () => {});
      }
    }
    first.disconnect();
    second.destroy();
  });

  for (const library of current) {
    test(`${library.name}: one connection serves one wait after the other, and goes with the client`, async ({
      name: k,
    }) => {
      const connections = async (): Promise<number> =>
        String(await server.admin.client("LIST"))
          .trim()
          .split("\n").length;
      await eventually(async () => (await connections()) === 1);
      const opened = await library.open(server.port);
      const locks = new Locks(opened.client);
      for (let round = 0; round < 5; round++) {
        const lock = await locks.acquire(k);
        const waiting = new Locks(opened.client).acquire(k);
        await server.until(k, (info) => info?.waiters === 1);
        await lock.release();
        await (await waiting).release();
      }
      assert.equal(await connections(), 3);
      opened.close();
      await eventually(async () => (await connections()) === 1);
    });
  }

  test("a server that makes no new holders now is asked again, until the time is up", async ({ name: k }) => {
    const locks = new Locks(server.admin);
    await server.admin.config("SET", "maxmemory", "1");
    const waiting = locks.acquire(k, { wait: Infinity });
    const full = await locks.acquire(k, { wait: 50 }).catch((error) => error);
    await server.admin.config("SET", "maxmemory", "0");
    assert.ok(full instanceof LockUnavailableError);
    assert.match(String(full.cause), /OOM/);
    await (await waiting).release();
  });

  test("a session outlives the server's limit for idle connections, however rare its renewals are", async ({
    name: k,
  }) => {
    const strict = await start();
    const opened = await Promise.all(current.map((library) => library.open(strict.port)));
    const options = { session: true, shared: true, ttl: 600_000 };
    const held = await Promise.all(opened.map(({ client }) => new Locks(client).acquire(k, options)));
    await strict.admin.config("SET", "timeout", "3");
    await once(connect(strict.port, "127.0.0.1").resume(), "close");
    for (const lock of held) await lock.renew();
    for (const { close } of opened) close();
    await strict.stop();
  });

  test("a session is renewed over its own connection", async ({ name: k }) => {
    const client = new Redis(server.port, "127.0.0.1");
    await new Locks(client).using(k, { session: true }, async (lock) => {
      const blocked = client.blpop("queue", 0);
      await lock.renew();
      await server.admin.rpush("queue", 1);
      await blocked;
    });
    client.disconnect();
  });

  test("a release that meets a long script is sent again after it", async ({ name: k }) => {
    const [opened, other] = [await ioredis.open(server.port), new Redis(server.port, "127.0.0.1")];
    const lock = await new Locks(opened.client).acquire(k);
    await server.admin.config("SET", "lua-time-limit", "1");
    const script = assert.rejects(other.eval("while true do end", 0), /killed/i);
    await eventually(async () => /^BUSY/.test(await server.admin.ping().catch(({ message }) => message)));
    const released = assert.doesNotReject(lock.release());
    await new Promise((resolve) => setTimeout(resolve, 100));
    await server.admin.script("KILL");
    await Promise.all([script, released]);
    assert.equal(await server.info(k), null);
    await server.admin.config("SET", "lua-time-limit", "5000");
    opened.close();
    other.disconnect();
  });

  test("ioredis behind sentinels", async ({ name: k }) => {
    const sentinel = await run(`sentinel monitor primary 127.0.0.1 ${server.port} 1`);
    const options = { sentinels: [{ host: "127.0.0.1", port: sentinel.port }], name: "primary" };
    const client = new Redis(options);
    const lock = await new Locks(client).acquire(k);
    const waiting = new Locks(client).acquire(k);
    await server.until(k, (info) => info?.waiters === 1);
    await lock.release();
    await (await waiting).release();
    client.disconnect();
    await sentinel.stop();
  });

  test("a closed client is an error at once, and so is none", async ({ name: k }) => {
    for (const library of current) {
      const opened = await library.open(server.port);
      await opened.close();
      await assert.rejects(new Locks(opened.client).acquire(k), /closed/i);
    }
    await assert.rejects(new Locks(createClient()).acquire(k), /closed/i);
    for (const other of [createClientPool(), { duplicate: () => {} }]) {
      assert.throws(() => new Locks(other as Client), TypeError);
    }
  });

  test("node-redis 4 is refused when the locker is made", () => {
    for (const client of [createClient4(), createCluster4({ rootNodes: [] })]) {
      assert.throws(() => new Locks(client), /^TypeError: .*node-redis 5 or later/);
    }
  });

  test("CommonJS has it, too, and a program ends by itself", async () => {
    const program = `
      const { Redis } = require("ioredis");
      const { Locks, LockNotGrantedError } = require("redislock-client");
      const { default: Redlock } = require("redislock-client/redlock");
      const client = new Redis(${server.port}, "127.0.0.1");
      const locks = new Locks(client);
      locks.acquire("commonjs", { session: true }).then(async (lock) => {
        await locks.acquire("commonjs", { wait: 10 }).catch((error) => console.log(error instanceof LockNotGrantedError));
        await new Redlock([client]).quit();
      });`;
    const { stdout } = await promisify(execFile)(process.execPath, ["--input-type=commonjs", "--eval", program]);
    assert.equal(stdout, "true\n");
    await server.until("commonjs", (info) => info === null);
  });

  test("ten of each library never overlap", async ({ name: k }) => {
    const opened = await Promise.all([ioredis.open(server.port), nodeRedis.open(server.port)]);
    let [inside, total] = [0, 0];
    await Promise.all(
      opened.flatMap(({ client }) =>
        Array.from({ length: 10 }, async () => {
          for (let round = 0; round < 5; round++) {
            await new Locks(client).using(k, {}, async () => {
              assert.equal(++inside, 1);
              await new Promise((resolve) => setTimeout(resolve, 1));
              inside--;
              total++;
            });
          }
        }),
      ),
    );
    assert.equal(total, 100);
    for (const { close } of opened) close();
  });
});
