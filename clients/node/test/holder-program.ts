/** The program of a `BlockedHolder`. It reads its orders synchronously, so its event loop is blocked between them. */
import { readSync, writeSync } from "node:fs";
import { setImmediate } from "node:timers/promises";
import { setDefaultCACertificates } from "node:tls";
import { type Client, type Lock, type LockOptions, Locks, type LocksOptions } from "redislock-client";

/** How to make a client. It is plain data. */
export interface Recipe {
  /** The name of the package. */
  library: "ioredis" | "ioredis-5" | "redis" | "redis-5";
  kind: "single" | "sentinel" | "cluster";
  /** The options of the constructor or the factory. An ioredis cluster has its first members in `nodes`. */
  options: Record<string, unknown>;
  /** The name of an address map among the options, which is passed as a function. */
  asFunction?: string;
  /** `Locks` does not get the options of `createSentinel`. */
  isBlind?: boolean;
}

const lockers = new Map<string, Locks>();
const held = new Map<string, Lock>();
const ignore = (): void => {};

async function connect({ library, kind }: Recipe, options: Recipe["options"]): Promise<Client> {
  const exported = await import(library);

  if (library.startsWith("ioredis")) {
    const Redis = exported.Redis ?? exported.default;
    const client = kind === "cluster" ? new exported.Cluster(options.nodes, options) : new Redis(options);
    await client.on("error", ignore).ping();
    return client;
  }

  const factory = { single: "createClient", sentinel: "createSentinel", cluster: "createCluster" }[kind];
  const client = exported[factory](options).on("error", ignore);
  await client.connect();
  return client;
}

const orders = {
  async open(name: string, recipe: Recipe): Promise<void> {
    const { library, kind, asFunction, isBlind } = recipe;
    const options = { ...recipe.options };
    if (asFunction) {
      const map = options[asFunction] as Record<string, unknown>;
      options[asFunction] = (address: string) => map[address];
    }

    const needsOptions = kind === "sentinel" && library.startsWith("redis") && !isBlind;
    const defaults = { logger: { warn: ignore }, sentinel: needsOptions ? options : undefined };
    lockers.set(name, new Locks(await connect(recipe, options), defaults as LocksOptions));
  },

  /** Resolves with the fencing token. */
  async acquire(client: string, key: string, options: LockOptions): Promise<number> {
    const lock = await lockers.get(client)!.acquire(key, options);
    held.set(key, lock);
    return lock.fence;
  },

  /** Replaces a lock with one that was taken over. */
  async takeOver(client: string, key: string, options: LockOptions): Promise<void> {
    held.set(key, await lockers.get(client)!.takeOver(key, await held.get(key)!.handOver(), options));
  },

  /** Sends the release, and does not wait for its reply. */
  async release(key: string): Promise<void> {
    held.get(key)!.release().catch(ignore);
    held.delete(key);
    await setImmediate();
  },

  trustOnly: (certificates: string[]): void => setDefaultCACertificates(certificates),

  /** The messages of the locks that are lost, by key. The event loop does not run for this. */
  losses(): Record<string, string> {
    const lost = [...held].filter(([, { signal }]) => signal.aborted);
    return Object.fromEntries(lost.map(([key, { signal }]) => [key, signal.reason.message]));
  },
};

export type Orders = typeof orders;

/** Ends the process when the test has ended. */
function readLine(): string {
  const bytes = [];

  for (const byte = Buffer.alloc(1); byte.toString() !== "\n"; bytes.push(byte[0]!)) {
    if (readSync(0, byte) === 0) process.exit();
  }
  return Buffer.from(bytes).toString();
}

for (;;) {
  const [name, ...args] = JSON.parse(readLine()) as [keyof Orders, ...unknown[]];
  const result = await Reflect.apply(orders[name], undefined, args);

  writeSync(1, `${JSON.stringify(result ?? null)}\n`);
}
