/** Faults of the connections that this package keeps. What holds for every client is tested in tests/clients. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, connect, createServer } from "node:net";
import { describe, test } from "node:test";
import { Redis } from "ioredis";
import { LockNotGrantedError, Locks } from "redislock-client";
import { current } from "./libraries.js";
import { eventually, hasGuard, start } from "./servers.js";

/** New connections lead to `target`. The first one that sends the word `silencedBy` hears nothing more. */
async function proxyTo(target: number, silencedBy?: string) {
  const server = createServer((near) => {
    const far = connect(proxy.target, "127.0.0.1");
    near.on("data", (data) => {
      if (!silencedBy || !data.includes(silencedBy)) return;
      silencedBy = undefined;
      far.unpipe(near);
    });
    near.on("error", () => far.destroy()).pipe(far);
    far.on("error", () => near.destroy()).pipe(near);
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const proxy = { target, port: (server.address() as AddressInfo).port };
  return proxy;
}

describe("a connection", { concurrency: true }, () => {
  for (const library of current) {
    test(`of ${library.name} that is silent is kept for its sessions only`, async ({ name: k }) => {
      const server = await start();
      const { client, close } = await library.open((await proxyTo(server.port, "LOCK.GUARD")).port);
      const locks = new Locks(client, { session: true, ttl: 600_000 });
      const lock = await locks.acquire(k);
      await assert.rejects(lock.guarded("SET", "silent", 1), /no answer/);
      await locks.using("another", {}, () => {});
      const bound = String((await server.info(k))!.holders[0]!.client);
      await lock.release();
      await eventually(async () => !(await server.admin.call("CLIENT", "LIST", "ID", bound)));
      close();
      await server.stop();
    });
  }

  test("to a server that became a replica is left", async ({ name: k }) => {
    const [former, primary] = await Promise.all([start(), start()]);
    const proxy = await proxyTo(former.port);
    const client = new Redis(proxy.port, "127.0.0.1", { reconnectOnError: ({ message }) => /^READONLY/.test(message) });
    const locks = new Locks(client);
    await locks.using(k, {}, async (lock) => {
      if (hasGuard) await lock.guarded("SET", "value", 1);
      await assert.rejects(locks.acquire(k, { wait: 10 }), LockNotGrantedError);
    });
    proxy.target = primary.port;
    await former.admin.replicaof("127.0.0.1", primary.port);
    const first = await new Locks(primary.admin).acquire(k);
    const waiting = locks.acquire(k);
    await primary.until(k, (info) => info?.waiters === 1);
    await first.release();
    const lock = await waiting;
    if (hasGuard) await lock.guarded("SET", "value", 3);
    await lock.release();
    client.disconnect();
    await Promise.all([former.stop(), primary.stop()]);
  });
});
