/** A connection breaks after a command was queued, and before it is written. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { describe, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { LockNotGrantedError, Locks } from "redislock-client";
import { all, nodeRedis } from "./libraries.js";
import { start } from "./servers.js";

async function proxyTo(target: number) {
  const sockets: Socket[] = [];
  const server = createServer((near) => {
    sockets.push(near);
    const far = connect(target, "127.0.0.1");
    near.on("error", () => far.destroy()).pipe(far);
    far.on("error", () => near.destroy()).pipe(near);
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  async function reset(): Promise<void> {
    // After timers, Node.js reads from its sockets. Only then node-redis writes what was queued.
    await setTimeout(1);
    sockets[0]!.resetAndDestroy();
  }
  return { port: (server.address() as AddressInfo).port, reset };
}

describe("no request gets the grant of another one", { concurrency: true }, () => {
  for (const library of all) {
    for (const queued of ["lock", "program"]) {
      test(`when ${library.name} has queued a command of the ${queued}`, async () => {
        const server = await start();
        await server.admin.call("LOCK.ACQUIRE", "held", "rival", 600_000);
        const proxy = await proxyTo(server.port);
        const { client, close } = await library.open(proxy.port);
        const program = client as unknown as NodeJS.EventEmitter & { echo(text: string): Promise<string> };
        const locks = new Locks(client);
        await locks.using("free", {}, () => {});
        const ready = new Promise((resolve) => program.once("ready", resolve));
        await proxy.reset();
        if (queued === "program") {
          program.echo("queued").catch(() => {});
          await ready;
        }
        const refused = assert.rejects(locks.acquire("held", { wait: 0 }));
        await Promise.all([refused, ready.then(() => locks.using("free", {}, () => {}))]);
        await assert.rejects(locks.acquire("held", { wait: 0 }), LockNotGrantedError);
        assert.equal(await program.echo("its own reply"), "its own reply");
        close();
        await server.stop();
      });
    }
  }
});

test("a user of node-redis who may not send ECHO gets locks", async ({ name: k }) => {
  const server = await start();
  await server.admin.call("ACL", "SETUSER", "default", "-echo");
  const { client, close } = await nodeRedis.open(server.port);
  assert.ok(await new Locks(client).using(k, { wait: 0 }, (lock) => lock.fence));
  close();
  await server.stop();
});
