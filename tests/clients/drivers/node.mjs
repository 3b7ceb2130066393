/** The driver of the Node.js package. Its argument is the library, such as `ioredis` or `redis`. */
import { createInterface } from "node:readline";
import { LockLostError, LockNotGrantedError, Locks } from "redislock-client";

const library = await import(process.argv[2]);
const host = "127.0.0.1";
const isIoredis = process.argv[2].startsWith("ioredis");
// The timeout of node-redis does not end a command that it has sent.
const features = `url,no-queue,retry_for,log,forever${isIoredis ? ",few-retries,timeout" : ""}`;
// node-redis 5.0.0 reloads its slots only after a redirection, as the README says, and sends nothing when it connects.
const lacks = process.argv[2] === "redis-5" ? " without=slot-reloads,handshake" : "";

/** By port: the program's client, and its Locks. */
const programs = {};
/** By the ID of their `acquire`. */
const locks = {};
const cancellers = {};
const notices = {};

/** The value of the option `name=value`. */
const named = (name, options) => options.find((option) => option.startsWith(`${name}=`))?.slice(name.length + 1);
const numberNamed = (name, options) => named(name, options) && Number(named(name, options));
const urlOf = ({ port }) => `redis://${host}:${port}`;

async function openIoredis(addresses, options) {
  const name = named("sentinel", options);
  const failoverDetector = !options.includes("defaults");
  const settings = {
    commandTimeout: numberNamed("timeout", options),
    enableOfflineQueue: !options.includes("no-queue"),
    maxRetriesPerRequest: options.includes("few-retries") ? 3 : undefined,
  };

  let client;
  if (options.includes("cluster")) client = new library.Cluster(addresses);
  else if (name) client = new library.default({ name, sentinels: addresses, failoverDetector });
  else if (options.includes("url")) client = new library.default(urlOf(addresses[0]));
  else client = new library.default({ ...addresses[0], ...settings });

  await new Promise((resolve) => client.on("error", () => {}).once("ready", resolve));
  return { client, close: () => client.disconnect() };
}

async function openNodeRedis(addresses, options) {
  const name = named("sentinel", options);
  const sentinel = name && { name, sentinelRootNodes: addresses };

  let client;
  if (options.includes("cluster"))
    client = library.createCluster({ rootNodes: addresses.map((socket) => ({ socket })) });
  else if (sentinel) client = library.createSentinel(sentinel);
  else if (options.includes("url")) client = library.createClient({ url: urlOf(addresses[0]) });
  else client = library.createClient({ socket: addresses[0], disableOfflineQueue: options.includes("no-queue") });

  await client.on("error", () => {}).connect();
  return { client, sentinel, close: () => client.destroy() };
}

function onEvent({ type, keys }) {
  if (type === "released") console.error(`released ${keys}`);
}

const verbs = {
  async connect(_, port, ...options) {
    const open = isIoredis ? openIoredis : openNodeRedis;
    const ports = [port, ...(named("others", options)?.split(",") ?? [])];
    const addresses = ports.map((each) => ({ host, port: Number(each) }));

    const { client, sentinel, close } = await open(addresses, options);
    const locker = new Locks(client, { sentinel, onEvent, retryFor: numberNamed("retry_for", options) });
    programs[port] = { client, locker, closeClient: close };
    return `ok with=${features}${lacks}`;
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
