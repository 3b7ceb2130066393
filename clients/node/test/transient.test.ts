/** A call that does not wait for a lock still waits a moment for the server. */
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Redis } from "ioredis";
import { Locks } from "redislock-client";
import Redlock, { Lock } from "redislock-client/redlock";
import { all, quiet } from "./libraries.js";
import { Relay } from "./relay.js";
import { hasGuard, type Server, start } from "./servers.js";

describe("a try, a renewal, a query and a release", { concurrency: true }, () => {
  let server: Server;
  before(async () => void (server = await start()));
  after(() => server.stop());

  for (const library of all) {
    test(`of node-redlock on ${library.name} outlast transient errors`, async (t) => {
      const relay = await Relay.to(server.port);
      const { client, close } = await library.open(relay.port);
      t.after(close);
      const redlock = new Redlock([client], { retryCount: 0 });
      await new Locks(client).holders(t.name);

      async function despiteErrors<T>(call: () => Promise<T>): Promise<T> {
        const codes = ["LOADING", "READONLY"];
        relay.answer = (request) =>
          /lock\./i.test(request) && codes.length ? `-${codes.pop()} not now\r\n` : undefined;
        const result = await call();
        assert.deepEqual(codes, []);
        return result;
      }

      const fixed = await despiteErrors(() => redlock.acquire([t.name], 600_000));
      await (await despiteErrors(() => fixed.extend(600_000))).release();
      assert.equal(await server.info(t.name), null);
    });
  }

  test("a rebuilt lock expires no later than an extension that arrives late", async (t) => {
    const relay = await Relay.to(server.port);
    const client = quiet(new Redis(relay.port, "127.0.0.1"));
    t.after(() => client.disconnect());

    const redlock = new Redlock([client]);
    const { value, expiration } = await redlock.acquire([t.name], 60_000);
    let lock = new Lock(redlock, [t.name], value, [], expiration);

    lock = await lock.extend(600_000);
    assert.ok(lock.expiration > Date.now() + 60_000);

    relay.cutAfter = "LOCK.RENEW";
    lock = await lock.extend(60_000);
    lock = await lock.extend(600_000);

    // For all that the client knows, the unanswered copy arrives now.
    await server.admin.call("LOCK.RENEW", t.name, lock.value, 60_000);
    const left = await server.admin.pttl(t.name);
    assert.ok(lock.expiration <= Date.now() + left);
  });

  for (const library of all) {
    test(`a guarded write of ${library.name} first checks an idle connection`, async (t) => {
      const relay = await Relay.to(server.port);
      const { client, close } = await library.open(relay.port);
      t.after(close);
      const lock = await new Locks(client).acquire(t.name, { renew: false, ttl: 600_000 });

      const write = () => lock.guarded("INCR", `${t.name}:count`);
      if (!hasGuard) return assert.rejects(write(), /LOCK.GUARD needs/);
      await write();

      await sleep(1100);
      relay.cutAfter = "\r\n"; // this is in every command
      assert.deepEqual((await Promise.all([write(), write()])).sort(), [2, 3]);
      assert.equal(relay.cutAfter, undefined);

      // A busy machine may add an idle second here and there.
      relay.requests = "";
      for (let count = 0; count < 10; count++) await write();
      assert.ok(relay.requests.split("PING").length < 5);
      await lock.release();
    });
  }
});
