/** Labels, and the call that says who holds a key. */
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { Redis } from "ioredis";
import { createClient } from "redis";
import { Locks } from "redislock-client";
import { all, quiet } from "./libraries.js";
import { type Server, start } from "./servers.js";

describe("holders", () => {
  let server: Server;
  before(async () => void (server = await start("foreign-locks", "yes")));
  after(() => server.stop());

  for (const library of all) {
    test(`${library.name} lists them with their labels, the oldest first`, async (t) => {
      const { client, close } = await library.open(server.port);
      t.after(close);
      const locks = new Locks(client, { label: "the default", shared: true, ttl: 600_000 });
      assert.deepEqual(await locks.holders(t.name), []);

      const labels = ["Größe 7 / a b\nc", undefined, "", "é".repeat(128)];
      const fences: number[] = [];
      for (const label of labels) fences.push((await locks.acquire(t.name, { label })).fence);

      const holders = await locks.holders(t.name);
      assert.deepEqual(
        holders.map(({ label, fence }) => [label, fence]),
        labels.map((label, at) => [label ?? "the default", fences[at]]),
      );
      for (const { owner, host, pid, age, timeLeft, shared } of holders) {
        assert.ok(owner.startsWith(`${host}/${process.pid}/`), owner);
        assert.deepEqual([pid, shared], [process.pid, true]);
        assert.ok(Math.abs(age! + timeLeft - 600_000) < 100 && timeLeft > age!, `${age} and ${timeLeft}`);
      }
    });
  }

  test("are found with a key prefix, in both protocols, and with numbers as text", async (t) => {
    const url = `redis://127.0.0.1:${server.port}`;
    const keyPrefix = "app:";
    const first = new Redis(url, { keyPrefix, stringNumbers: true, replyMapping: "resp3" });
    const second = await quiet(createClient({ url, keyPrefix, RESP: 2 })).connect();
    t.after(() => [first.disconnect(), second.destroy()]);
    const { fence } = await new Locks(server.admin).acquire("app:k", { label: "prefixed" });

    for (const client of [first, second]) {
      const [holder] = await new Locks(client).holders("k");
      assert.deepEqual([holder!.label, holder!.fence, holder!.shared], ["prefixed", fence, false]);
    }
  });

  test("of other programs have no host, process or label", async () => {
    await server.admin.call("LOCK.ACQUIRE", "by hand", "alice in a/1/b/c", 600_000);
    await server.admin.set("foreign", "token", "PX", 600_000);
    const locks = new Locks(server.admin);

    for (const [key, owner] of [
      ["by hand", "alice in a/1/b/c"],
      ["foreign", ""],
    ] as const) {
      const [holder] = await locks.holders(key);
      assert.deepEqual([holder!.owner, holder!.host, holder!.pid, holder!.label], [owner, undefined, undefined, ""]);
      assert.equal(holder!.fence === undefined, key === "foreign");
      assert.ok(holder!.timeLeft > 0);
    }
  });

  test("keep their label in another process, and a wrong label takes nothing", async ({ name: k }) => {
    const locks = new Locks(server.admin, { label: "the worker's default" });
    await assert.rejects(locks.acquire(k, { label: `${"é".repeat(128)}!` }), /^RangeError: .*256 bytes, not 257/);
    await assert.rejects(locks.acquire(k, { label: "\ud800" }), /^TypeError: label must be well-formed text/);
    await assert.rejects(locks.acquire(k, { label: 7 as never }), /^TypeError: label must be/);
    assert.deepEqual(await locks.holders(k), []);

    const owner = await (await locks.acquire(k, { label: "export 🦊" })).handOver();
    await assert.rejects(locks.takeOver(k, owner, { label: "another" }), /^TypeError: takeOver takes no label/);
    await locks.takeOver(k, owner);
    assert.equal((await locks.holders(k))[0]!.label, "export 🦊");
  });
});
