/** The thread that renews for a blocked event loop follows its primary. */
import assert from "node:assert/strict";
import { describe, type TestContext, test } from "node:test";
import { BlockedHolder } from "./blocked-holder.js";
import { newTlsListener } from "./certificates.js";
import { promote, startTrio } from "./groups.js";
import type { Recipe } from "./holder-program.js";
import { Relay } from "./relay.js";
import { addReplica, eventually, run, type Server, start, startCluster, startMember } from "./servers.js";

/** It leaves a busy machine some seconds for a failover. */
const TTL = 10_000;
const host = "127.0.0.1";
const login = { username: "orders", password: "the-application's-password" };
const sentinelLogin = { username: "finder", password: "the-finder's-password" };

/** Only the application's user may renew. Replicas and Sentinels go on using the default user. */
async function requireLogin({ admin }: Server): Promise<void> {
  await admin.call("ACL", "SETUSER", login.username, "on", `>${login.password}`, "~*", "+@all");
  await admin.call("ACL", "SETUSER", "default", "-lock.renew");
}

/** A real failover would take a varying part of the leases. */
async function announce({ admin }: Server, name: string, port: number): Promise<void> {
  await admin.call("SENTINEL", "REMOVE", name);
  await admin.call("SENTINEL", "MONITOR", name, host, port, 1);
}

/** @param extra Further options for each library. */
function sentinelClients(label: string, port: number, extra: { ioredis?: object; redis?: object }) {
  const address = { host, port };

  return {
    [`ioredis ${label}`]: {
      library: "ioredis",
      kind: "sentinel",
      options: { name: "locks", sentinels: [address], ...login, ...extra.ioredis },
    },
    [`node-redis ${label}`]: {
      library: "redis",
      kind: "sentinel",
      options: { name: "locks", sentinelRootNodes: [address], nodeClientOptions: login, ...extra.redis },
    },
  } satisfies Record<string, Recipe>;
}

function clusterClients(tag: string, members: Server[], addressMap?: object): Record<string, Recipe> {
  const nodes = members.map(({ port }) => ({ host, port }));
  const rootNodes = members.map(({ port }) => ({ url: `redis://${host}:${port}` }));
  const ofIoredis = { nodes, redisOptions: login, natMap: addressMap };
  const ofNodeRedis = { rootNodes, defaults: login, nodeAddressMap: addressMap };

  return {
    [`${tag} ioredis`]: { library: "ioredis", kind: "cluster", options: ofIoredis },
    [`${tag} node-redis`]: { library: "redis", kind: "cluster", options: ofNodeRedis },
  };
}

/** Gives each recipe the same changes. */
function changed(recipes: Record<string, Recipe>, change: (recipe: Recipe) => Partial<Recipe>): Record<string, Recipe> {
  return Object.fromEntries(Object.entries(recipes).map(([name, recipe]) => [name, { ...recipe, ...change(recipe) }]));
}

const oldest = ({ library }: Recipe): Partial<Recipe> => ({ library: library === "ioredis" ? "ioredis-5" : "redis-5" });
const mapAsFunction = ({ library }: Recipe) => ({ asFunction: library === "ioredis" ? "natMap" : "nodeAddressMap" });

async function assertOnRecord({ admin }: Server, recipes: Record<string, Recipe>): Promise<void> {
  for (const key of Object.keys(recipes)) assert.equal(await admin.exists(key), 1, key);
}

/** A holder with locks on `server`, and a second primary for the Sentinel to announce. */
async function lockThroughSentinel(t: TestContext) {
  const [server, announced] = await Promise.all([start(), start()]);
  const sentinel = await run(`sentinel monitor locks ${host} ${server.port} 1`);
  t.after(() => Promise.all([server, announced, sentinel].map((node) => node.stop())));
  for (const node of [server, announced]) await requireLogin(node);

  const clients = sentinelClients("", sentinel.port, {});
  const holder = new BlockedHolder(t);
  await holder.lockWithEach(clients, TTL);
  return { holder, server, announced, sentinel, clients };
}

describe("a blocked event loop", { concurrency: 3 }, () => {
  test("reclaims its locks at a new primary, whose Sentinel needs a login and TLS", async (t) => {
    const trio = await startTrio(t);
    for (const server of [trio.primary, trio.successor]) await requireLogin(server);

    const tls = await newTlsListener();
    const sentinel = await run(`sentinel monitor locks ${host} ${trio.primary.port} 1`, ...tls.settings);
    t.after(() => sentinel.stop());
    const { username, password } = sentinelLogin;
    await sentinel.admin.call("ACL", "SETUSER", username, "on", `>${password}`, "allchannels", "+@all");
    await sentinel.admin.call("ACL", "SETUSER", "default", "resetpass", ">secret");

    const ca = tls.certificate;
    const secure = {
      ioredis: { db: 2, sentinelUsername: username, sentinelPassword: password, sentinelTLS: { ca } },
      redis: {
        nodeClientOptions: { ...login, database: 2 },
        sentinelClientOptions: { ...sentinelLogin, socket: { tls: true, ca } },
      },
    };
    const clients = {
      ...sentinelClients("newest", tls.port, secure),
      ...changed(sentinelClients("oldest", tls.port, secure), oldest),
    };
    const holder = new BlockedHolder(t);
    await holder.lockWithEach(clients, TTL);
    await trio.primary.admin.call("WAIT", 2, 0);

    // With this grant, the third server is ahead of the successor, which then needs a quarantine.
    trio.link.goDown();
    await trio.primary.admin.call("LOCK.ACQUIRE", "lost", "somebody", TTL);
    trio.primary.process.kill("SIGSTOP");
    await promote(trio);
    await announce(sentinel, "locks", trio.successor.port);

    assert.deepEqual(await holder.lossesAfter(TTL), {});
    await trio.successor.admin.select(2);
    await assertOnRecord(trio.successor, clients);
    assert.match(await trio.successor.admin.info("everything"), /lock_reclaims:[1-9]/);
  });

  test("leaves a former primary that still renews, and sends its password only where its client would", async (t) => {
    const [former, successor] = await Promise.all([start(), start()]);
    const sentinel = await run(`sentinel monitor locks ${host} ${former.port} 1`);
    t.after(() => Promise.all([former, successor, sentinel].map((server) => server.stop())));
    for (const server of [former, successor]) await requireLogin(server);

    const announced = await Relay.to(successor.port);
    const map = { [`${host}:${announced.port}`]: { host, port: successor.port } };
    const withMap = { ioredis: { natMap: map }, redis: { nodeAddressMap: map } };
    const mapped = sentinelClients("with a map", sentinel.port, withMap);
    const computed = changed(sentinelClients("with a function", sentinel.port, withMap), mapAsFunction);
    const blind = { ...mapped["node-redis with a map"]!, isBlind: true };

    const holder = new BlockedHolder(t);
    const clients = { ...mapped, ...computed, blind };
    await holder.lockWithEach(clients, TTL);
    for (const key of Object.keys(clients)) await successor.admin.restore(key, 0, await former.admin.dumpBuffer(key));
    await announce(sentinel, "locks", announced.port);

    // Those that can't follow lose their leases at the former primary, and only those.
    for (const key of [...Object.keys(computed), "blind"]) await former.admin.call("LOCK.BREAK", key);
    const losses = await holder.lossesAfter(TTL);

    await assertOnRecord(successor, mapped);
    assert.deepEqual(Object.keys(losses), [...Object.keys(computed), "blind"]);
    for (const key of Object.keys(computed)) assert.match(losses[key]!, /failover, .* address map is a function/);
    assert.match(losses.blind!, /failover, because Locks lacks the option sentinel/);
    assert.ok(!announced.requests.includes(login.password));
  });

  test("keeps its locks while its Sentinel is silent", async (t) => {
    const server = await start();
    const sentinel = await run(`sentinel monitor locks ${host} ${server.port} 1`);
    t.after(() => Promise.all([server.stop(), sentinel.stop()]));
    await requireLogin(server);

    // The thread would give up a silent connection only after this lease has ended.
    const ttl = 4000;
    const holder = new BlockedHolder(t);
    await holder.lockWithEach(sentinelClients("", sentinel.port, {}), ttl);
    sentinel.process.kill("SIGSTOP");

    assert.deepEqual(await holder.lossesAfter(ttl), {});
  });

  const outdated: Record<string, (server: Server, primary: Server) => unknown> = {
    dead: (server) => server.stop(),
    silent: (server) => server.process.kill("SIGSTOP"),
    demoted: (server, primary) => server.admin.replicaof(host, primary.port),
  };

  for (const [state, bringAbout] of Object.entries(outdated)) {
    test(`keeps its locks while its Sentinel names a ${state} server`, async (t) => {
      const { holder, server, announced, sentinel } = await lockThroughSentinel(t);

      await bringAbout(announced, server);
      await announce(sentinel, "locks", announced.port);

      assert.deepEqual(await holder.lossesAfter(TTL), {});
    });
  }

  test("loses the locks that the announced primary lacks, although its last server has them", async (t) => {
    const { holder, announced, sentinel, clients } = await lockThroughSentinel(t);

    await announce(sentinel, "locks", announced.port);

    assert.deepEqual(Object.keys(await holder.lossesAfter(TTL)), Object.keys(clients));
  });

  test("keeps its locks when a cluster of one shard replaces a silent primary", async (t) => {
    const trio = await startTrio(t, { isCluster: true });
    const { primary, successor, third } = trio;
    const members = [primary, successor, third];
    for (const server of members) await requireLogin(server);

    const relay = await Relay.to(successor.port);
    const map = { [`${host}:${successor.port}`]: { host, port: relay.port } };
    const clients = {
      ...clusterClients("plain", members),
      ...clusterClients("mapped", members, map),
      oldest: { ...clusterClients("", [primary])[" ioredis"]!, library: "ioredis-5" as const },
    };
    const holder = new BlockedHolder(t);
    await holder.lockWithEach(clients, TTL);
    await primary.admin.call("WAIT", 2, 0);

    primary.process.kill("SIGSTOP");
    await successor.admin.call("CLUSTER", "FAILOVER", "TAKEOVER");

    assert.deepEqual(await holder.lossesAfter(TTL), {});
    await assertOnRecord(successor, clients);
    assert.deepEqual(new Set(relay.requests.match(/\w+(?= ioredis\r| node-redis\r)/g)), new Set(["mapped"]));
  });

  test("keeps its locks when a cluster of several shards replaces a dead primary", async (t) => {
    const [nodes, successor] = await Promise.all([startCluster(), startMember()]);
    t.after(() => Promise.all([...nodes, successor].map((node) => node.stop())));
    for (const node of [...nodes, successor]) await requireLogin(node);

    // The first node has the slot of the tag. The clients know no other root node.
    const primary = nodes[0]!;
    await addReplica(primary, successor);
    for (const { admin } of nodes) {
      await eventually(async () => `${await admin.call("CLUSTER", "SLOTS")}`.includes(`,${successor.port},`));
    }

    const clients = clusterClients("{b}", [primary]);
    const holder = new BlockedHolder(t);
    await holder.lockWithEach(clients, TTL);
    await primary.admin.call("WAIT", 1, 0);

    await primary.stop();
    await successor.admin.call("CLUSTER", "FAILOVER", "TAKEOVER");
    await successor.admin.call("LOCK.QUARANTINE", "END");

    assert.deepEqual(await holder.lossesAfter(TTL), {});
    await assertOnRecord(successor, clients);
  });

  test("keeps its locks in a slot that is migrating, and in one that has moved", async (t) => {
    const nodes = await startCluster();
    t.after(() => Promise.all(nodes.map((node) => node.stop())));
    for (const node of nodes) await requireLogin(node);

    // The first node has the slots of both tags.
    const [source, target] = nodes as [Server, Server];
    const holder = new BlockedHolder(t);
    await holder.lockWithEach({ ...clusterClients("{b}", nodes), ...clusterClients("{f}", nodes) }, TTL);

    async function moveKeys(tag: string): Promise<number> {
      const slot = Number(await source.admin.call("CLUSTER", "KEYSLOT", tag));
      const idOf = async ({ admin }: Server) => `${await admin.call("CLUSTER", "MYID")}`;

      await target.admin.call("CLUSTER", "SETSLOT", slot, "IMPORTING", await idOf(source));
      await source.admin.call("CLUSTER", "SETSLOT", slot, "MIGRATING", await idOf(target));
      const keys = Object.keys(clusterClients(tag, nodes));
      assert.equal(await source.admin.call("MIGRATE", host, target.port, "", 0, 5000, "KEYS", ...keys), "OK");
      return slot;
    }

    await moveKeys("{b}");
    const moved = await moveKeys("{f}");
    const targetId = `${await target.admin.call("CLUSTER", "MYID")}`;
    for (const { admin } of [target, source]) await admin.call("CLUSTER", "SETSLOT", moved, "NODE", targetId);

    assert.deepEqual(await holder.lossesAfter(TTL), {});
    assert.equal(await target.admin.dbsize(), 4);
  });
});
