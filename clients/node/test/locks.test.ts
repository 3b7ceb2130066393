import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { LockLostError, LockNotGrantedError, Locks } from "redislock-client";
import { all, type Opened } from "./libraries.js";
import { hasGuard, run, type Server, start } from "./servers.js";

describe("locks", { concurrency: true }, () => {
  for (const library of all) {
    describe(library.name, { concurrency: 1 }, () => {
      let server: Server;
      let opened: Opened;
      let locks: Locks;
      before(async () => {
        server = await start();
        opened = await library.open(server.port);
        locks = new Locks(opened.client);
      });
      after(async () => {
        opened.close();
        await server.stop();
      });

      test("a lock is held, refused to others, and given back", async ({ name: k }) => {
        const lock = await locks.acquire(k);
        await assert.rejects(locks.acquire(k, { wait: 0 }), LockNotGrantedError);
        assert.equal((await server.info(k))!.holders[0]!.fence, lock.fence);
        await lock.release();
        await lock.release();
        assert.equal(lock.signal.aborted, false);
        assert.equal(await server.info(k), null);
        await assert.rejects(lock.renew(), LockLostError);
        const next = await locks.acquire(k, { wait: 0 });
        assert.ok(next.fence > lock.fence);
        await next[Symbol.asyncDispose]();
        assert.equal(await server.info(k), null);
      });

      test("`await using` releases a lock at the end of its block", async ({ name: k }) => {
        {
          await using lock = await locks.acquire(k);
          assert.equal((await server.info(k))!.holders[0]!.fence, lock.fence);
        }

        assert.equal(await server.info(k), null);
      });

      test("an aborted wait rejects with the signal's reason", async ({ name: k }) => {
        const patience = new AbortController();
        await locks.using(k, {}, async () => {
          const waiting = locks.acquire(k, { signal: patience.signal, wait: Number.MAX_VALUE });
          await server.until(k, (info) => info?.waiters === 1);
          patience.abort(new Error("enough"));
          await assert.rejects(waiting, /enough/);
        });
        await assert.rejects(locks.acquire(k, { signal: patience.signal }), /enough/);
      });

      test("a guarded write has the reply of its command, or its error", ({ name: k }) =>
        locks.using(k, {}, async (lock) => {
          await assert.rejects(lock.guarded("INCR", k), hasGuard ? /WRONGTYPE/ : /LOCK.GUARD needs/);
          if (hasGuard) assert.equal(await lock.guarded("INCRBY", "n", 5), 5);
        }));

      test("a server without the module is named as that", async ({ name: k }) => {
        const bare = await run();
        const { client, close } = await library.open(bare.port);
        const lacks = /the server lacks the redislock module.*README/;
        await assert.rejects(new Locks(client).acquire(k, { wait: Infinity }), lacks);
        await assert.rejects(new Locks(client).takeOver(k, "anna", { session: true }), lacks);
        close();
        await bare.stop();
      });

      test("a lock is taken here, and released there", async ({ name: k }) => {
        const lock = await locks.acquire(k);
        const owner = await lock.handOver();
        await lock.release();
        await assert.rejects(lock.renew(), /handed over/);
        const worker = new Locks(server.admin);
        await assert.rejects(worker.takeOver(k, "somebody else"), LockLostError);
        await assert.rejects(worker.takeOver(k, owner, { ttl: 1e12 }), /ttl must be/);
        const taken = await worker.takeOver(k, owner, { ttl: 600_000, session: true });
        const [holder] = (await server.info(k))!.holders;
        assert.deepEqual([taken.fence, holder!.owner, holder!.session], [lock.fence, owner, 1]);
        assert.ok(Number(holder!.ttl) > 30_000);
        await assert.rejects(taken.handOver(), /session/);
        await taken.release();
        await assert.rejects(worker.takeOver(k, owner), LockLostError);
        assert.equal(await server.info(k), null);
      });

      test("a lock that was handed over is renewed no more", async ({ name: k }) => {
        await (await locks.acquire(k, { ttl: 2000 })).handOver();
        await server.until(k, (info) => info === null);
      });

      test("a wrong request fails at once, in words that name the argument", async ({ name: k }) => {
        await assert.rejects(locks.acquire(k, { ttl: 1e12 }), /ttl must be between/);
        await server.admin.set("text", "v");
        await assert.rejects(locks.acquire("text"), /WRONGTYPE/);
      });
    });
  }
});
