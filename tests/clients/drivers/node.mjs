/** The driver of the Node.js package. Its argument is the library, such as `ioredis` or `redis`. */
import { createInterface } from "node:readline";
import { LockLostError, LockNotGrantedError, Locks } from "redislock-client";
import Redlock, { Lock as RedlockLock } from "redislock-client/redlock";

const library = await import(process.argv[2]);
const host = "127.0.0.1";
const isIoredis = process.argv[2].startsWith("ioredis");
// The timeout of node-redis does not end a command that it has sent.
const ioredisFeatures = isIoredis ? ",few-retries,timeout" : "";
const features = `url,no-queue,retry_for,log,forever,db,resizable,takeover,login${ioredisFeatures}`;
// node-redis 5 has no key prefix.
const prefixFeature = process.argv[2] === "redis-5" ? "" : ",prefix";
// node-redis 5.0.0 reloads its slots only after a redirection, as the README says, and sends nothing when it connects.
const nodeRedisLacks = process.argv[2] === "redis-5" ? " without=slot-reloads,handshake" : "";
// ioredis asks the Sentinels again only when its connection ends.
const lacks = isIoredis ? " without=moving-requests" : nodeRedisLacks;

/** By port: the program's client, and its Locks. */
const programs = {};
/** By the ID of their `acquire` or `takeover`. */
const locks = {};
const cancellers = {};
const notices = {};

/** The value of the option `name=value`. */
const named = (name, options) => options.find((option) => option.startsWith(`${name}=`))?.slice(name.length + 1);
const numberNamed = (name, options) => named(name, options) && Number(named(name, options));
const urlOf = ({ port }) => `redis://${host}:${port}`;
const redlockOf = ({ client, retryFor }) => new Redlock([client], { retryFor });

/** The settings for the option `name=USER:PASSWORD`, if there is one. */
function loginNamed(name, options) {
  const [username, password] = named(name, options)?.split(":") ?? [];
  return username && { username, password };
}

async function openIoredis(addresses, options) {
  const name = named("sentinel", options);
  const sentinelLogin = loginNamed("sentinel_login", options);
  const sentinelSettings = {
    // In version 5, it can close the client for good when the primary crashes.
    failoverDetector: !options.includes("defaults") && process.argv[2] !== "ioredis-5",
    sentinelUsername: sentinelLogin?.username,
    sentinelPassword: sentinelLogin?.password,
    ...loginNamed("login", options),
  };
  const settings = {
    db: numberNamed("db", options),
    keyPrefix: named("prefix", options),
    commandTimeout: numberNamed("timeout", options),
    enableOfflineQueue: !options.includes("no-queue"),
    maxRetriesPerRequest: options.includes("few-retries") ? 3 : undefined,
  };

  let client;
  if (options.includes("cluster")) client = new library.Cluster(addresses);
  else if (name) client = new library.default({ name, sentinels: addresses, ...sentinelSettings });
  else if (options.includes("url")) client = new library.default(urlOf(addresses[0]));
  else client = new library.default({ ...addresses[0], ...settings });

  await new Promise((resolve) => client.on("error", () => {}).once("ready", resolve));
  return { client, close: () => client.disconnect() };
}

async function openNodeRedis(addresses, options) {
  const name = named("sentinel", options);
  const sentinel = name && {
    name,
    sentinelRootNodes: addresses,
    nodeClientOptions: loginNamed("login", options),
    sentinelClientOptions: loginNamed("sentinel_login", options),
  };
  const settings = {
    database: numberNamed("db", options),
    keyPrefix: named("prefix", options),
    disableOfflineQueue: options.includes("no-queue"),
  };

  let client;
  if (options.includes("cluster"))
    client = library.createCluster({ rootNodes: addresses.map((socket) => ({ socket })) });
  else if (sentinel) client = library.createSentinel(sentinel);
  else if (options.includes("url")) client = library.createClient({ url: urlOf(addresses[0]) });
  else client = library.createClient({ socket: addresses[0], ...settings });

  await client.on("error", () => {}).connect();
  return { client, sentinel, close: () => client.destroy() };
}

function onEvent({ type, keys }) {
  if (type === "released") console.error(`released ${keys}`);
}

/** Keeps a lock for later orders, and returns the answer to its request. */
function keep(id, lock) {
  locks[id] = {
    renew: () => lock.renew(),
    release: () => lock.release(),
    check: () => lock.signal.throwIfAborted(),
    guard: async (key) => void (await lock.guarded("INCR", key)),
  };
  notices[id] = new Promise((resolve) => lock.signal.addEventListener("abort", () => resolve("lost")));
  return `granted ${lock.fence}`;
}

/** The same for a lock of the node-redlock API. Only that API can change a ttl, and it shows no fencing token. */
async function keepResizable(id, port, granted) {
  let lock = granted;
  locks[id] = {
    async renew(ttl) {
      lock = await lock.extend(Number(ttl));
    },
    release: async () => void (await lock.release()),
    check: () => (Date.now() < lock.expiration ? "ok" : "lost"),
  };

  const [holder] = await programs[port].locker.holders(lock.resources[0]);
  return `granted ${holder.fence}`;
}

const verbs = {
  async connect(_, port, ...options) {
    const open = isIoredis ? openIoredis : openNodeRedis;
    const ports = [port, ...(named("others", options)?.split(",") ?? [])];
    const addresses = ports.map((each) => ({ host, port: Number(each) }));

    const { client, sentinel, close } = await open(addresses, options);
    const retryFor = numberNamed("retry_for", options);
    const locker = new Locks(client, { sentinel, onEvent, retryFor });
    programs[port] = { client, locker, retryFor, closeClient: close };
    return `ok with=${features}${prefixFeature}${lacks}`;
  },

  async close(_, port) {
    const { locker, closeClient } = programs[port];
    await locker.close();
    await closeClient();
  },

  async acquire(id, port, key, ttl, wait, ...options) {
    const also = named("also", options);
    if (options.includes("resizable")) {
      const keys = also ? [key, also] : [key];
      const settings = { retryCount: 1, retryDelay: Number(wait) };
      return keepResizable(id, port, await redlockOf(programs[port]).acquire(keys, Number(ttl), settings));
    }

    cancellers[id] = new AbortController();
    const terms = {
      ttl: Number(ttl),
      wait: wait === "forever" ? Infinity : Number(wait),
      renew: options.includes("renew"),
      session: options.includes("session"),
      shared: options.includes("shared"),
      limit: numberNamed("limit", options),
      permits: numberNamed("permits", options),
      label: named("label", options),
      signal: cancellers[id].signal,
    };

    const { locker } = programs[port];
    const lock = await (also ? locker.acquireAll([key, also], terms) : locker.acquire(key, terms));
    return keep(id, lock);
  },

  async takeover(id, port, key, owner, ttl, ...options) {
    if (options.includes("resizable")) {
      const rebuilt = new RedlockLock(redlockOf(programs[port]), [key], owner, [], Infinity);
      return keepResizable(id, port, await rebuilt.extend(Number(ttl)));
    }

    return keep(id, await programs[port].locker.takeOver(key, owner, { ttl: Number(ttl), renew: false }));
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
  renew: (_, lock, ttl) => locks[lock].renew(ttl),
  release: (_, lock) => locks[lock].release(),
  check: async (_, lock) => locks[lock].check(),
  watch: (_, lock) => notices[lock],
  guard: (_, lock, key) => locks[lock].guard(key),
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
