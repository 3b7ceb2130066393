import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { Cluster } from "ioredis";
import { createCluster } from "redis";
import { LockNotGrantedError, Locks } from "redislock-client";
import { all, ioredis, quiet } from "./libraries.js";
import { hasGuard, type Server, startCluster } from "./servers.js";

describe("in a cluster", () => {
  let nodes: Server[];
  before(async () => void (nodes = await startCluster()));
  after(() => Promise.all(nodes.map((node) => node.stop())));

  for (const library of all) {
    test(`${library.name} finds every key's node, waits there, and writes there`, async () => {
      const [opened, others] = [await library.openCluster(nodes[0]!.port), await ioredis.openCluster(nodes[1]!.port)];
      const [locks, other] = [new Locks(opened.client), new Locks(others.client)];
      for (const { admin } of nodes) await admin.config("RESETSTAT");
      for (const name of ["a", "b", "{c}", "{}d", "e{f}{g}", "h}{i"]) {
        const k = `${library.name} ${name}`;
        const lock = await locks.acquire(k);
        const waiting = other.using(k, {}, ({ fence }) => fence);
        await assert.rejects(locks.acquire(k, { wait: 20 }), LockNotGrantedError);
        if (name === "{c}" && hasGuard) assert.equal(await lock.guarded("SET", "{c}:value", 1), "OK");
        await lock.release();
        assert.ok((await waiting) > lock.fence);
        await locks.using(k, { session: true }, () => {});
      }
      const errors = await Promise.all(nodes.map(({ admin }) => admin.info("errorstats")));
      assert.doesNotMatch(errors.join(), /MOVED/, "a command went to the wrong node");
      opened.close();
      others.close();
    });

    test(`${library.name} follows a slot that moves away while it waits`, async () => {
      const opened = await library.openCluster(nodes[0]!.port);
      const locks = new Locks(opened.client);
      const k = `moving ${library.name}`;
      const lock = await locks.acquire(k, { session: true });
      const waiting = locks.using(k, {}, ({ fence }) => fence);
      const slot = String(await nodes[0]!.admin.call("CLUSTER", "KEYSLOT", k));
      const infos = await Promise.all(nodes.map((node) => node.info(k).catch(() => null)));
      const from = nodes[infos.findIndex((info) => info !== null)]!;
      const to = nodes.find((node) => node !== from)!;
      await from.until(k, (info) => info?.waiters === 1);
      const [source, target] = [
        String(await from.admin.call("CLUSTER", "MYID")),
        String(await to.admin.call("CLUSTER", "MYID")),
      ];
      await to.admin.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source);
      await from.admin.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target);
      await from.admin.call("MIGRATE", "127.0.0.1", `${to.port}`, k, "0", "5000");
      for (const node of [to, from, ...nodes]) await node.admin.call("CLUSTER", "SETSLOT", slot, "NODE", target);
      await to.until(k, (info) => info?.waiters === 1);
      await lock.renew();
      await lock.release();
      assert.ok((await waiting) > lock.fence);
      opened.close();
    });
  }

  test("a client's key prefix holds for locks and guarded writes", async () => {
    const address = { host: "127.0.0.1", port: nodes[0]!.port };
    const first = new Cluster([address], { keyPrefix: "{app}:" });
    const second = quiet(createCluster({ rootNodes: [{ socket: address }], keyPrefix: "{app}:" }));
    await second.connect();
    const lock = await new Locks(first).acquire("k");
    await assert.rejects(new Locks(second).acquire("k", { wait: 0 }), LockNotGrantedError);
    if (hasGuard) {
      await lock.guarded("MSET", "x", 1, "y", 2);
      assert.deepEqual(await second.mGet(["x", "y"]), ["1", "2"]);
    }
    await lock.release();
    first.disconnect();
    second.destroy();
  });
});
