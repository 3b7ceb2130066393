/** The thread that renews for a blocked event loop reaches the server of each kind of client. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { type TestContext, test } from "node:test";
import { createSecureContext } from "node:tls";
import { Redis } from "ioredis";
import Redis5 from "ioredis-5";
import * as nodeRedis from "redis";
import * as nodeRedis5 from "redis-5";
import { type Client, type Lock, Locks } from "redislock-client";
import { blockBeyondTtl, TTL } from "./blocking.js";
import { quiet } from "./libraries.js";
import { nextPort } from "./ports.js";
import { eventually, run, type Server, start, startCluster } from "./servers.js";

const host = "127.0.0.1";
const login = { username: "orders", password: "p@ss wörd" };
const MODULE = `loadmodule "${process.env.REDISLOCK_MODULE}"`;

/** Each way to make a client. It is closed at the end of the test. */
interface Library {
  byUrl(t: TestContext, url: string, tls?: object): Promise<Client>;
  byPath(t: TestContext, path: string): Promise<Client>;
  bySentinel(t: TestContext, port: number): Promise<Client>;
  inCluster(t: TestContext, port: number): Promise<Client>;
}

function ofIoredis(Class: typeof Redis): Library {
  async function ready(t: TestContext, client: Pick<Redis, "on" | "ping" | "disconnect">): Promise<Client> {
    t.after(() => client.disconnect());
    await quiet(client).ping();
    return client as Redis;
  }

  return {
    byUrl: (t, url, tls) => ready(t, new Class(url, { tls })),
    byPath: (t, path) => ready(t, new Class({ path, ...login })),
    bySentinel: (t, port) => ready(t, new Class({ name: "locks", sentinels: [{ host, port }], db: 2, ...login })),
    inCluster: (t, port) => ready(t, new Class.Cluster([{ host, port }], { redisOptions: login }) as never),
  };
}

function ofNodeRedis({ createClient, createSentinel, createCluster }: typeof nodeRedis): Library {
  async function ready(t: TestContext, made: unknown): Promise<Client> {
    const client = quiet(made as ReturnType<typeof createClient>);
    await client.connect();
    t.after(() => client.destroy());
    return client;
  }

  const sentinel = { name: "locks", nodeClientOptions: { database: 2, ...login } };

  return {
    byUrl: (t, url, tls) => ready(t, createClient({ url, socket: { ...tls, reconnectStrategy: () => 100 } })),
    byPath: (t, path) => ready(t, createClient({ socket: { path, tls: false }, ...login })),
    bySentinel: (t, port) => ready(t, createSentinel({ ...sentinel, sentinelRootNodes: [{ host, port }] })),
    inCluster: (t, port) => ready(t, createCluster({ rootNodes: [{ socket: { host, port } }], defaults: login })),
  };
}

const LIBRARIES: Record<string, Library> = {
  ioredis: ofIoredis(Redis),
  "ioredis 5.0.0": ofIoredis(Redis5.default as never),
  "node-redis": ofNodeRedis(nodeRedis),
  "node-redis 5.0.0": ofNodeRedis(nodeRedis5 as never),
};

/** New connections must log in. The connection `admin` has done so. */
async function requireLogin({ admin }: Server): Promise<void> {
  await admin.call("ACL", "SETUSER", login.username, "on", `>${login.password}`, "~*", "+@all");
  await admin.call("ACL", "SETUSER", "default", "resetpass", ">secret");
}

/** Takes these keys with a client of each library. The result has each lock under its key. */
async function lockWithEach(open: (library: Library) => Promise<Client>, keys: string[]): Promise<[string, Lock][]> {
  const held: [string, Lock][] = [];

  for (const [name, library] of Object.entries(LIBRARIES)) {
    const locks = new Locks(await open(library), { ttl: TTL, logger: { warn() {} } });
    for (const key of keys) held.push([`${key} ${name}`, await locks.acquire(`${key} ${name}`)]);
  }
  return held;
}

async function assertHeld(held: [string, Lock][]): Promise<void> {
  const lostKeys = held.filter(([, lock]) => lock.signal.aborted).map(([key]) => key);
  assert.deepEqual(lostKeys, []);

  await Promise.all(held.map(([, lock]) => lock.release()));
}

test("a blocked event loop keeps its locks with a login, a Unix socket and TLS", async (t) => {
  const folder = mkdtempSync(`${tmpdir()}/redislock-`);
  t.after(() => rmSync(folder, { recursive: true }));

  const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert -subj /CN=locks";
  execFileSync("openssl", request.split(" "), { cwd: folder, stdio: "pipe" });
  const cert = readFileSync(`${folder}/cert`);
  const tls = { ca: [cert], cert, key: readFileSync(`${folder}/key`), servername: "locks" };

  const tlsPort = await nextPort();
  const files = [`tls-cert-file ${folder}/cert`, `tls-key-file ${folder}/key`, `tls-ca-cert-file ${folder}/cert`];
  const server = await run('save ""', MODULE, `unixsocket ${folder}/socket`, `tls-port ${tlsPort}`, ...files);
  t.after(() => server.stop());
  await requireLogin(server);

  const user = `${login.username}:${encodeURIComponent(login.password)}`;
  const tlsUrl = `rediss://${user}@${host}:${tlsPort}/1`;
  const held = [
    ...(await lockWithEach((library) => library.byUrl(t, `redis://:secret@${host}:${server.port}`), ["password"])),
    ...(await lockWithEach((library) => library.byPath(t, `${folder}/socket`), ["Unix socket"])),
    ...(await lockWithEach((library) => library.byUrl(t, tlsUrl, tls), ["TLS"])),
  ];

  // The thread can't run this check, so it must not connect.
  const pinned = { ...tls, checkServerIdentity: () => undefined };
  const unreachable = await lockWithEach((library) => library.byUrl(t, tlsUrl, pinned), ["own check"]);
  const prepared = { servername: "locks", secureContext: createSecureContext(tls) };
  const withContext = await lockWithEach((library) => library.byUrl(t, tlsUrl, prepared), ["own context"]);

  const credentialsProvider = { type: "async-credentials-provider", credentials: async () => login } as const;
  const provided = quiet(nodeRedis.createClient({ socket: { host, port: server.port }, credentialsProvider }));
  await provided.connect();
  t.after(() => provided.destroy());
  const withProvider = await new Locks(provided, { ttl: TTL, logger: { warn() {} } }).acquire("own provider");

  blockBeyondTtl();

  await assertHeld(held);
  for (const [key, lock] of unreachable) assert.match(`${lock.signal.reason}`, /option checkServerIdentity/, key);
  for (const [key, lock] of withContext) assert.match(`${lock.signal.reason}`, /option secureContext/, key);
  assert.match(`${withProvider.signal.reason}`, /can't use the client's credentialsProvider/);
});

test("a blocked event loop keeps its locks under Sentinel and in a cluster", async (t) => {
  const [primary, nodes] = await Promise.all([start(), startCluster()]);
  for (const server of [primary, ...nodes]) await requireLogin(server);
  const sentinel = await run(`sentinel monitor locks ${host} ${primary.port} 1`, "sentinel auth-pass locks secret");

  const onEachNode = ["{a}", "{b}", "{c}"];
  const held = [
    ...(await lockWithEach((library) => library.bySentinel(t, sentinel.port), ["Sentinel"])),
    ...(await lockWithEach((library) => library.inCluster(t, nodes[0]!.port), onEachNode)),
  ];
  t.after(() => Promise.all([primary, sentinel, ...nodes].map((server) => server.stop())));

  blockBeyondTtl();

  await assertHeld(held);
});

test("a blocked event loop keeps the locks that it has taken after a failover", async (t) => {
  const primary = await start();
  const replica = await run('save ""', MODULE, `replicaof ${host} ${primary.port}`);
  await primary.admin.config("SET", "repl-diskless-sync-delay", "0");
  for (const { admin } of [primary, replica]) {
    await admin.call("ACL", "SETUSER", login.username, "on", `>${login.password}`, "~*", "+@all");
  }
  await eventually(async () => /master_link_status:up/.test(await replica.admin.info("replication")));
  const sentinel = await run(`sentinel monitor locks ${host} ${primary.port} 1`);

  const clients = new Map<Library, Client>();
  for (const library of Object.values(LIBRARIES)) clients.set(library, await library.bySentinel(t, sentinel.port));
  t.after(() => Promise.all([replica.stop(), sentinel.stop()]));
  const clientOf = async (library: Library) => clients.get(library)!;
  await assertHeld(await lockWithEach(clientOf, ["before"]));

  await eventually(() => sentinel.admin.call("SENTINEL", "FAILOVER", "locks").then(Boolean, () => false));
  const named = () => sentinel.admin.call("SENTINEL", "MASTER", "locks") as Promise<string[]>;
  await eventually(async () => (await named()).includes(`${replica.port}`));
  await primary.stop();
  await replica.admin.call("LOCK.QUARANTINE", "END");
  const held = await lockWithEach(clientOf, ["after"]);

  blockBeyondTtl();

  await assertHeld(held);
});
