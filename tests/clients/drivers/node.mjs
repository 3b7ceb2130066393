/** The driver of the Node.js package. Its argument is the library, such as `ioredis` or `redis`. */
import { createInterface } from "node:readline";
import { LockLostError, LockNotGrantedError, Locks } from "redislock-client";

const library = await import(process.argv[2]);
const [clients, locks, cancellers, notices] = [{}, {}, {}, {}];

const verbs = {
  async connect(_, port) {
    const url = `redis://127.0.0.1:${port}`;
    const isIoredis = process.argv[2].startsWith("ioredis");
    const client = (isIoredis ? new library.default(url) : library.createClient({ url })).on("error", () => {});
    await (isIoredis ? client.ping() : client.connect());
    clients[port] = new Locks(client);
  },
  async acquire(id, port, key, ttl, wait, ...options) {
    const [renew, session, shared] = ["renew", "session", "shared"].map((option) => options.includes(option));
    const limit = Number(/limit=(\d+)/.exec(options.join())?.[1]) || undefined;
    const { signal } = (cancellers[id] = new AbortController());
    locks[id] = await clients[port].acquire(key, { ttl: +ttl, wait: +wait, renew, session, shared, limit, signal });
    notices[id] = new Promise((resolve) => locks[id].signal.addEventListener("abort", () => resolve("lost")));
    return `granted ${locks[id].fence}`;
  },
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

for await (const line of createInterface(process.stdin)) {
  const [id, verb, ...words] = line.split(" ");
  verbs[verb](id, ...words)
    .catch(failure)
    .then((answer) => console.log(id, answer ?? "ok"));
}
process.exit();
