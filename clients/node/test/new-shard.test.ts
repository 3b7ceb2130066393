/** A cluster gains a shard. Until its first slot has migrated, that shard is in no client's map of the slots. */
import assert from "node:assert/strict";
import { after, before, describe, type TestContext, test } from "node:test";
import { Cluster } from "ioredis";
import { LockLostError, LockNotGrantedError, Locks, LockUnavailableError } from "redislock-client";
import { ioredis, ioredis5, type Library, quiet } from "./libraries.js";
import { eventually, hasGuard, type Server, startCluster, startMember } from "./servers.js";

/** The slot of the hash tag {b}, which belongs to the first node. */
const SLOT = "3300";
const OPTIONS = { ttl: 600_000, wait: 60_000, logger: { warn() {} } };

class Migration {
  constructor(
    readonly source: Server,
    readonly target: Server,
    readonly nodes: Server[],
  ) {}

  /** Starts a cluster and an empty shard, and opens the slot between them. */
  static async begin(): Promise<Migration> {
    const [members, target] = await Promise.all([startCluster(), startMember()]);
    const source = members[0]!;

    for (const { port } of members) await target.admin.call("CLUSTER", "MEET", "127.0.0.1", `${port}`);
    await eventually(async () => /cluster_state:ok/.test(String(await target.admin.call("CLUSTER", "INFO"))));

    await setSlot(target, "IMPORTING", source);
    await setSlot(source, "MIGRATING", target);
    return new Migration(source, target, [target, ...members]);
  }

  async finish(): Promise<void> {
    for (const node of this.nodes) await setSlot(node, "NODE", this.target);
  }

  async connect(t: TestContext, library: Library): Promise<Locks> {
    const { client, close } = await library.openCluster(this.source.port);
    t.after(close);
    return new Locks(client, OPTIONS);
  }

  /** Whether any node has replied with this error. */
  async hasReplied(code: string): Promise<boolean> {
    const statistics = await Promise.all(this.nodes.map(({ admin }) => admin.info("errorstats")));
    return statistics.join().includes(`errorstat_${code}:`);
  }

  async stop(): Promise<void> {
    await Promise.all(this.nodes.map((node) => node.stop()));
  }
}

/** It tries until `node` has heard of `peer`. */
async function setSlot(node: Server, state: string, peer: Server): Promise<void> {
  const id = String(await peer.admin.call("CLUSTER", "MYID"));
  await eventually(() => node.admin.call("CLUSTER", "SETSLOT", SLOT, state, id).then(Boolean, () => false));
}

/** Runs a command in the slot that a node is importing. */
async function askImporter({ admin }: Server, name: string, ...args: string[]): Promise<unknown> {
  const [, reply] = await Promise.all([admin.call("ASKING"), admin.call(name, ...args)]);
  return reply;
}

// node-redis reaches a new shard only when that has a slot. The shared suite tests that its requests wait for that.
const libraries = [ioredis, ioredis5];

describe("while the first slot migrates to a new shard", () => {
  let migration: Migration;
  before(async () => void (migration = await Migration.begin()));
  after(() => migration.stop());

  for (const library of libraries) {
    test(`${library.name} takes, renews and releases locks there`, async (t) => {
      const locks = await migration.connect(t, library);

      async function visit(key: string): Promise<void> {
        const lock = await locks.acquire(key);
        await lock.renew();
        assert.equal(await askImporter(migration.target, "EXISTS", key), 1);

        await lock.release();
        assert.equal(await askImporter(migration.target, "EXISTS", key), 0);
      }

      await Promise.all(Array.from({ length: 20 }, (_, index) => visit(`{b}${library.name} ${index}`)));
      assert.equal(await migration.hasReplied("MOVED"), false, "a command went to the wrong node");
    });

    test(`${library.name} waits there`, async (t) => {
      const locks = await migration.connect(t, library);
      const key = `{b}${library.name} contended`;
      const lock = await locks.acquire(key);

      const waiting = locks.using(key, {}, ({ fence }) => fence);
      await assert.rejects(locks.acquire(key, { wait: 300 }), LockNotGrantedError);
      await lock.release();

      assert.ok((await waiting) > lock.fence);
    });

    test(`${library.name} runs a guarded write there once, and only under the lock`, { skip: !hasGuard }, async (t) => {
      const locks = await migration.connect(t, library);
      const key = `{b}${library.name} guard`;
      const counter = `{b}${library.name} counter`;
      await askImporter(migration.target, "SET", counter, "0");

      const lock = await locks.acquire(key);
      assert.equal(await lock.guarded("INCR", counter), 1);

      await askImporter(migration.target, "LOCK.BREAK", key);
      await locks.using(key, {}, () => assert.rejects(lock.guarded("INCR", counter), LockLostError));
      assert.equal(await askImporter(migration.target, "GET", counter), "1");
    });
  }

  test("an ioredis client that is still connecting takes a lock over there", async (t) => {
    const locks = await migration.connect(t, ioredis);
    let lock = await locks.acquire("{b}handed over");
    const { fence } = lock;

    // A client that picks a random node finds the right one in a third of the rounds.
    for (let round = 0; round < 10; round++) {
      const owner = await lock.handOver();
      const client = quiet(new Cluster([{ host: "127.0.0.1", port: migration.source.port }]));
      t.after(() => client.disconnect());

      lock = await new Locks(client, OPTIONS).takeOver("{b}handed over", owner);
      assert.equal(lock.fence, fence);
    }

    await lock.release();
    assert.equal(await migration.hasReplied("MOVED"), false, "a command went to the wrong node");
  });
});

describe("when the first slot has reached a new shard", { concurrency: true }, () => {
  for (const library of libraries) {
    test(`${library.name} keeps its lock, and gets those that had to wait for the migration`, async (t) => {
      const migration = await Migration.begin();
      t.after(() => migration.stop());

      // The holder has a client of its own, whose map of the slots stays outdated.
      const holder = await migration.connect(t, library);
      const lock = await holder.acquire("{b}held");

      // Redis refuses a command for several keys of a migrating slot, unless they all exist.
      const locks = await migration.connect(t, library);
      const several = locks.usingAll(["{b}1", "{b}2"], {}, () => migration.target.admin.exists("{b}1", "{b}2"));
      const session = locks.using("{b}session", { session: true }, () => migration.target.admin.exists("{b}session"));
      await assert.rejects(locks.acquireAll(["{b}3", "{b}4"], { wait: 1000 }), LockUnavailableError);

      await migration.finish();
      assert.deepEqual(await Promise.all([several, session]), [2, 1]);

      if (hasGuard) assert.equal(await lock.guarded("INCR", "{b}counter"), 1);
      await lock.release();
      assert.equal(await migration.target.admin.exists("{b}held"), 0);
    });
  }
});
