/** A holder must not rely on a lease that may have ended, also when two causes come together. */
import assert from "node:assert/strict";
import { after, before, describe, type TestContext, test } from "node:test";
import { Redis } from "ioredis";
import Redlock, { ExecutionError } from "redislock-client/redlock";
import { quiet } from "./libraries.js";
import { Relay } from "./relay.js";
import { eventually, type Server, start } from "./servers.js";

const SHORT = 60_000;
const LONG = 600_000;
const logger = { warn() {} };

describe("a lock of node-redlock", { concurrency: true }, () => {
  let server: Server;

  before(async () => {
    server = await start();
  });
  after(() => server.stop());

  async function connectThroughRelay(t: TestContext): Promise<{ relay: Relay; redlock: Redlock }> {
    const relay = await Relay.to(server.port);
    const client = quiet(new Redis(relay.port, "127.0.0.1"));
    t.after(() => client.disconnect());

    return { relay, redlock: new Redlock([client], { retryFor: 60_000, logger }) };
  }

  test("expires with a shorter extension that has run, although the call failed", async (t) => {
    const { relay, redlock } = await connectThroughRelay(t);
    const lock = await redlock.acquire([t.name], LONG);

    relay.cutAfter = "LOCK.RENEW";
    relay.isDown = true;
    await assert.rejects(redlock.extend(lock, SHORT, { retryFor: 500 }), ExecutionError);

    assert.ok(lock.expiration <= Date.now() + SHORT);
  });

  test("expires with the shorter of two extensions that got no reply", async (t) => {
    const { relay, redlock } = await connectThroughRelay(t);
    let lock = await redlock.acquire([t.name], LONG);

    // The client sends each of these again, but the first copy might still arrive.
    for (const duration of [SHORT, LONG]) {
      relay.cutAfter = "LOCK.RENEW";
      lock = await lock.extend(duration);
    }
    lock = await lock.extend(LONG);

    assert.ok(lock.expiration <= Date.now() + SHORT);
  });

  test("is lost with the second of two keys that were taken one by one", async (t) => {
    // Without this permission, each key gets a lease of its own.
    await server.admin.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-lock.macquire");
    const client = new Redis(server.port, "127.0.0.1", { username: "app", password: "secret" });
    t.after(() => client.disconnect());

    let wasTold = false;
    const work = new Redlock([client], { logger }).using(["first", "second"], 9000, async (signal) => {
      assert.equal(await server.admin.del("second"), 1);

      await eventually(async () => signal.aborted);
      wasTold = true;
    });

    await assert.rejects(work, ExecutionError);
    assert.ok(wasTold);
  });
});
