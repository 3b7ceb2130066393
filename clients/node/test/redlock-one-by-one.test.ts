/** node-redlock's calls when each key has a lease of its own, as with keys in different slots of a cluster. */
import assert from "node:assert/strict";
import { describe, type TestContext, test } from "node:test";
import { Redis } from "ioredis";
import Redlock, { ExecutionError } from "redislock-client/redlock";
import { eventually, type Server, start } from "./servers.js";

const LONG = 600_000;

/** A new server, where a rival holds the key "z", which is the last to be taken. */
async function setUp(t: TestContext): Promise<{ server: Server; redlock: Redlock }> {
  const server = await start();
  t.after(() => server.stop());
  await server.admin.call("LOCK.ACQUIRE", "z", "rival", LONG);

  // Without this permission, the keys are taken one by one.
  await server.admin.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-lock.macquire");
  const client = new Redis(server.port, "127.0.0.1", { username: "app", password: "secret" });
  t.after(() => client.disconnect());

  return { server, redlock: new Redlock([client], { retryCount: -1, logger: { warn() {} } }) };
}

const rivalReleases = (server: Server) => server.admin.call("LOCK.RELEASE", "z", "rival");

describe("keys that are taken one by one", { concurrency: true }, () => {
  test("are all extended", async (t) => {
    const { server, redlock } = await setUp(t);
    const lock = await redlock.acquire(["a", "b"], 60_000);

    await lock.extend(LONG);

    for (const key of ["a", "b"]) assert.ok((await server.admin.pttl(key)) > 60_000, key);
  });

  test("are released when a later one is refused", async (t) => {
    const { server, redlock } = await setUp(t);

    await assert.rejects(redlock.acquire(["a", "z"], LONG, { retryCount: 0 }), ExecutionError);
    assert.equal(await server.admin.exists("a"), 0);

    await rivalReleases(server);
    await redlock.acquire(["a", "z"], LONG, { retryCount: 0 });
  });

  test("are released when one of them was lost during the wait", async (t) => {
    const { server, redlock } = await setUp(t);
    const request = assert.rejects(redlock.acquire(["a", "b", "z"], LONG), ExecutionError);
    await server.until("z", (info) => info?.waiters === 1);

    await server.admin.call("LOCK.BREAK", "b");
    await rivalReleases(server);

    await request;
    assert.equal(await server.admin.dbsize(), 0);
  });

  test("are renewed during the wait, and expire after the grant", async (t) => {
    const { server, redlock } = await setUp(t);
    const request = redlock.acquire(["a", "z"], 6000);

    await eventually(async () => (await server.calls(/^lock.renew/i)) > 0);
    await rivalReleases(server);
    await request;

    await eventually(async () => (await server.admin.dbsize()) === 0);
  });
});
