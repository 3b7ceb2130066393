/** Several keys at once. */
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { Redis } from "ioredis";
import { LockNotGrantedError, Locks } from "redislock-client";
import Redlock from "redislock-client/redlock";
import { all } from "./libraries.js";
import { type Server, start } from "./servers.js";

const _logger = { warn() {} };
const keysUpTo = (count: number): string[] => Array.from({ length: count }, (_, at) => `many ${at}`);

describe("several keys", () => {
  let server: Server;
  before(async () => void (server = await start()));
  after(() => server.stop());

  for (const library of all) {
    test(`${library.name}: all or none, and nothing is held during the wait`, async (t) => {
      const { client, close } = await library.open(server.port);
      t.after(close);
      const locks = new Locks(client);
      const rival = await locks.acquire("b");
      await assert.rejects(locks.acquireAll(["a", "b"], { wait: 0 }), LockNotGrantedError);

      const patience = new AbortController();
      const cancelled = locks.acquireAll(["a", "b"], { signal: patience.signal });
      await server.until("b", (info) => info?.waiters === 1);
      patience.abort(new Error("enough"));
      await assert.rejects(cancelled, /enough/);
      await server.until("b", (info) => info?.waiters === 0);

      const waiting = locks.acquireAll(["a", "b", Buffer.from("a")], { session: true });
      await server.until("b", (info) => info?.waiters === 1);
      assert.equal(await server.admin.exists("a"), 0);
      await rival.release();

      const lock = await waiting;
      await lock.renew();
      for (const key of ["a", "b"]) {
        const [holder] = (await server.info(key))!.holders;
        assert.deepEqual([holder!.fence, holder!.session], [lock.fence, 1]);
      }
      await lock.release();
      assert.equal(await server.admin.exists("a", "b"), 0);
    });
  }

  test("are taken here, and released there", async () => {
    const locks = new Locks(server.admin);
    const lock = await locks.acquireAll(["g", "h"]);
    await assert.rejects(lock.guarded("SET", "value", 1), /^TypeError: guarded\(\) checks one key/);

    const taken = await locks.takeOver(["g", "h"], await lock.handOver());
    assert.equal(taken.fence, lock.fence);
    await taken.release();
    assert.equal(await server.admin.exists("g", "h"), 0);
  });

  test("are checked before anything is sent", async () => {
    const locks = new Locks(server.admin);
    await assert.rejects(locks.acquireAll("key" as never), /^TypeError: keys must be an array/);
    await assert.rejects(locks.acquireAll([]), /^RangeError: keys must be 1 to 1024/);
    await assert.rejects(locks.acquireAll(keysUpTo(1025)), /^RangeError: keys must be 1 to 1024/);
    await assert.rejects(locks.acquireAll(["a", "b"], { shared: true }), /^TypeError: .*exclusive/);
    await locks.usingAll(keysUpTo(1024), {}, () => {});
  });

  test("of node-redlock cost one request for each call, and are not held during the wait", async () => {
    const redlock = new Redlock([server.admin], { retryCount: -1 });
    await server.admin.config("RESETSTAT");
    await (await (await redlock.acquire(keysUpTo(50), 60_000)).extend(60_000)).release();
    assert.equal(await server.calls(/^lock\.(?!next)/i), 3);

    const rival = await redlock.acquire(["j"], 60_000);
    const waiting = redlock.acquire(["i", "j"], 60_000);
    await server.until("j", (info) => info?.waiters === 1);
    assert.equal(await server.admin.exists("i"), 0);
    await rival.release();
    await (await waiting).release();
  });

  test("of node-redlock are taken one by one if they are too many, or the user lacks the right", async (t) => {
    const rights = "on >secret ~* +@all -lock.macquire -lock.mrenew -lock.mrelease";
    await server.admin.call("ACL", "SETUSER", "app", ...rights.split(" "));
    const limited = new Redis(server.port, "127.0.0.1", { username: "app", password: "secret" });
    t.after(() => limited.disconnect());

    for (const { client, keys } of [
      { client: server.admin, keys: keysUpTo(1025) },
      { client: limited, keys: keysUpTo(3) },
    ]) {
      const redlock = new Redlock([client]);
      const lock = await (await redlock.acquire(keys, 60_000)).extend(600_000);
      assert.equal(await server.admin.exists(keys), keys.length);
      await lock.release();

      assert.equal(await redlock.using(keys, 60_000, () => server.admin.exists(keys)), keys.length);
      assert.equal(await server.admin.exists(keys), 0);
    }
  });
});
