/** A private connection closes by itself when nothing has needed it for a while. */
import assert from "node:assert/strict";
import type { Socket } from "node:net";
import { describe, type TestContext, test } from "node:test";
import { Redis } from "ioredis";
import { Locks } from "redislock-client";
import { Relay } from "./relay.js";
import { eventually, type Server, start } from "./servers.js";

async function setUp(t: TestContext): Promise<{ server: Server; relay: Relay; client: Redis }> {
  const server = await start();
  t.after(() => server.stop());

  const relay = await Relay.to(server.port);
  const client = new Redis(relay.port, "127.0.0.1");
  t.after(() => client.disconnect());

  return { server, relay, client };
}

async function untilClosed(socket: Socket): Promise<void> {
  if (!socket.destroyed) await new Promise((resolve) => socket.once("close", resolve));
}

describe("an idle connection closes", { concurrency: true, timeout: 60_000 }, () => {
  test("after a crowd of waiters was aborted, some of them before their requests were sent", async (t) => {
    const { server, relay, client } = await setUp(t);
    await server.admin.call("LOCK.ACQUIRE", "busy", "rival", 600_000);
    const patience = new AbortController();
    const locks = new Locks(client, { wait: Infinity, signal: patience.signal });

    const waits = [locks.acquire("busy")];
    await server.until("busy", (info) => info?.waiters === 1);

    // These are more than may be sent at a time.
    for (let count = 0; count < 100; count++) waits.push(locks.acquire("busy"));
    patience.abort(new Error("enough"));
    await Promise.all(waits.map((wait) => assert.rejects(wait, /enough/)));

    await untilClosed(relay.sockets.at(-1)!);
    assert.equal(await client.ping(), "PONG");
  });

  test("after it has renewed a lease while the client was blocked", async (t) => {
    const { server, relay, client } = await setUp(t);
    const lock = await new Locks(client).acquire("held", { ttl: 9000 });

    const blocked = client.blpop("jobs", 0);
    await eventually(async () => (await server.calls(/^lock.renew/i)) > 0);
    await server.admin.rpush("jobs", "job");
    await blocked;
    await lock.release();

    assert.equal(relay.sockets.length, 2);
    await untilClosed(relay.sockets[1]!);
  });
});
