/** The driver of the Node.js package. Its argument is the library, such as `ioredis` or `redis`. */
import { createInterface } from "node:readline";
import { LockLostError, LockNotGrantedError, Locks } from "redislock-client";

const library = await import(process.argv[2]);
const host = "127.0.0.1";
// The suite causes trouble on purpose, and judges it by the answers.
const logger = { warn() {} };

/** By port: the program's client, and its Locks. */
const programs = {};
/** By the ID of their `acquire`. */
const locks = {};
const cancellers = {};
const notices = {};

async function openIoredis(addresses, sentinel, isCluster, hasDefaults) {
  let client;
  if (isCluster) client = new library.Cluster(addresses);
  else if (sentinel)
    client = new library.default({ name: sentinel, sentinels: addresses, failoverDetector: !hasDefaults });
  else client = new library.default(addresses[0]);

  await client.on("error", () => {}).ping();
  return { client, close: () => client.disconnect() };
}

async function openNodeRedis(addresses, name, isCluster) {
  const sentinel = name && { name, sentinelRootNodes: addresses };

  let client;
  if (isCluster) client = library.createCluster({ rootNodes: addresses.map((socket) => ({ socket })) });
  else if (sentinel) client = library.createSentinel(sentinel);
  else client = library.createClient({ socket: addresses[0] });

  await client.on("error", () => {}).connect();
  return { client, sentinel, close: () => client.destroy() };
}

/** The value of the option `name=value`. */
const named = (name, options) => options.find((option) => option.startsWith(`${name}=`))?.slice(name.length + 1);

const verbs = {
  async connect(_, port, ...options) {
    const open = process.argv[2].startsWith("ioredis") ? openIoredis : openNodeRedis;
    const ports = [port, ...(named("others", options)?.split(",") ?? [])];
    const addresses = ports.map((each) => ({ host, port: Number(each) }));
    const name = named("sentinel", options);

    const { client, sentinel, close } = await open(
      addresses,
      name,
      options.includes("cluster"),
      options.includes("defaults"),
    );
    programs[port] = { client, locker: new Locks(client, { logger, sentinel }), closeClient: close };
  },

  async close(_, port) {
    const { locker, closeClient } = programs[port];
    await locker.close();
    await closeClient();
  },

  async acquire(id, port, key, ttl, wait, ...options) {
    cancellers[id] = new AbortController();
    const terms = {
      ttl: Number(ttl),
      wait: Number(wait),
      renew: options.includes("renew"),
      session: options.includes("session"),
      shared: options.includes("shared"),
      limit: Number(named("limit", options)) || undefined,
      permits: named("permits", options) && Number(named("permits", options)),
      label: named("label", options),
      signal: cancellers[id].signal,
    };

    const { locker } = programs[port];
    const also = named("also", options);
    const lock = await (also ? locker.acquireAll([key, also], terms) : locker.acquire(key, terms));

    locks[id] = lock;
    notices[id] = new Promise((resolve) => lock.signal.addEventListener("abort", () => resolve("lost")));
    return `granted ${lock.fence}`;
  },

  async holders(_, port, key) {
    const [first] = await programs[port].locker.holders(key);
    if (!first) return "free";

    const fields = [first.fence, first.host, first.pid, first.age, first.timeLeft, first.label || undefined];
    if (first.permits > 1) fields.push(`permits=${first.permits}`);
    return `held ${fields.map((field) => field ?? "-").join(" ")}`;
  },

  get: async (_, port, key) => void (await programs[port].client.get(key)),
  cancel: async (_, lock) => cancellers[lock].abort("cancelled"),
  renew: (_, lock) => locks[lock].renew(),
  release: (_, lock) => locks[lock].release(),
  check: async (_, lock) => locks[lock].signal.throwIfAborted(),
  watch: (_, lock) => notices[lock],
  guard: async (_, lock, key) => void (await locks[lock].guarded("INCR", key)),
};

function failure(error) {
  if (error instanceof LockLostError) return "lost";
  if (error instanceof LockNotGrantedError) return "refused";
  return error === "cancelled" ? error : `error ${error}`;
}

// node-redis 5 prints its troubles with Sentinels, and standard output is for the answers.
const answer = console.log;
console.log = console.error;

for await (const line of createInterface(process.stdin)) {
  const [id, verb, ...words] = line.split(" ");
  verbs[verb](id, ...words)
    .catch(failure)
    .then((result) => answer(id, result ?? "ok"));
}
process.exit();
