/** Every method in every state of a server: the result is right or a transient error, and no lock is stranded. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { describe, type TestContext, test } from "node:test";
import { Redis } from "ioredis";
import { type Client, LockNotGrantedError, Locks, LocksClosedError } from "redislock-client";
import Redlock from "redislock-client/redlock";
import { current, quiet } from "./libraries.js";
import { eventually, hasGuard } from "./servers.js";

/** No lease ends by itself in this test. */
const TTL = 600_000;
const TRANSIENT = /QUARANTINE|NOREPLICAS|LOADING|OOM|READONLY|max number of clients|no answer|closed|ECONNRESET|EPIPE/;

interface Program {
  locks: Locks;
  redlock: Redlock;
  key: string;
  /** How long it waits, for a lock and for the server. */
  patience: number;
}

/** `call` runs in the state, and checks its own result. `finish` runs afterwards. */
interface Cell {
  call(): Promise<unknown>;
  finish?(): Promise<unknown>;
}

const pair = (key: string): string[] => [key, `${key} 2`];
const hasToken = ({ fence }: { fence: number }): void => assert.ok(fence > 0);

/** Each prepares its cell while the server is healthy. */
const METHODS: Record<string, (program: Program) => Promise<Cell>> = {
  using: async ({ locks, key }) => ({ call: () => locks.using(key, { wait: 0 }, hasToken) }),
  usingAll: async ({ locks, key }) => ({ call: () => locks.usingAll(pair(key), { wait: 0 }, hasToken) }),
  permits: async ({ locks, key }) => ({ call: () => locks.using(key, { wait: 0, limit: 3, permits: 2 }, hasToken) }),
  session: async ({ locks, key }) => ({ call: () => locks.using(key, { wait: 0, session: true }, hasToken) }),

  async refusal({ locks, key }) {
    const holder = await locks.acquire(key);
    const ignoreRefusal = (error: unknown) => error instanceof LockNotGrantedError || Promise.reject(error);
    return {
      call: () => locks.acquire(key, { wait: 0 }).then(() => assert.fail("two holders"), ignoreRefusal),
      finish: () => holder.release(),
    };
  },

  async wait({ locks, key, patience }) {
    const holder = await locks.acquire(key);
    const isNext = ({ fence }: { fence: number }) => assert.ok(fence > holder.fence);

    async function call(): Promise<void> {
      const end = performance.now() + patience;
      const waiter = locks.using(key, { wait: patience }, isNext);
      const isLate = holder.release().then(() => performance.now() >= end);

      // On a busy machine, the release may take longer than the wait. Then a refusal is right.
      const checked = waiter.catch(async (error) => {
        if (!(error instanceof LockNotGrantedError && (await isLate))) throw error;
      });
      await Promise.all([checked, isLate]);
    }

    return { call };
  },

  async close({ locks, key }) {
    const holder = await locks.acquire(key);
    return {
      call: () => Promise.all([assert.rejects(locks.acquire(key), LocksClosedError), locks.close()]),
      finish: () => holder.release(),
    };
  },

  async holders({ locks, key }) {
    const lock = await locks.acquire(key);
    return {
      call: async () => assert.equal((await locks.holders(key))[0]?.fence, lock.fence),
      finish: () => lock.release(),
    };
  },

  async renew({ locks, key }) {
    const held = [await locks.acquire(key), await locks.acquireAll(pair(`${key} all`))];
    return {
      call: () => Promise.all(held.map((lock) => lock.renew())),
      finish: () => Promise.all(held.map((lock) => lock.release())),
    };
  },

  async release({ locks, key }) {
    const held = [await locks.acquire(key), await locks.acquireAll(pair(`${key} all`))];
    return { call: () => Promise.all(held.map((lock) => lock.release())) };
  },

  async handOver({ locks, key }) {
    const lock = await locks.acquire(key);
    let owner: string | undefined;
    return {
      call: async () => (owner = await lock.handOver()),
      finish: async () => (owner ? await locks.takeOver(key, owner) : lock).release(),
    };
  },

  async takeOver({ locks, key }) {
    const lock = await locks.acquire(key, { retryFor: 60_000 });
    const owner = await lock.handOver();
    return {
      call: async () => assert.equal((await locks.takeOver(key, owner, { wait: 0, renew: false })).fence, lock.fence),
      finish: async () => (await locks.takeOver(key, owner)).release(),
    };
  },

  async guarded({ locks, key }) {
    const lock = await locks.acquire(key);
    const isTooOld = (error: unknown) => !hasGuard && /LOCK.GUARD needs/.test(`${error}`);
    return {
      call: () =>
        lock.guarded("INCR", `count of ${key}`).then(
          (count) => assert.equal(count, 1),
          (error) => isTooOld(error) || Promise.reject(error),
        ),
      finish: () => lock.release(),
    };
  },

  "Redlock.acquire": async ({ redlock, key }) => ({ call: async () => (await redlock.acquire([key], TTL)).release() }),
  "Redlock.using": async ({ redlock, key }) => ({
    call: () => redlock.using(pair(key), TTL, (signal) => signal.throwIfAborted()),
  }),

  async "Redlock.extend"({ redlock, key }) {
    const lock = await redlock.acquire(pair(key), TTL, { retryCount: -1 });
    return { call: () => lock.extend(TTL), finish: () => lock.release() };
  },

  async "Redlock.release"({ redlock, key }) {
    const lock = await redlock.acquire(pair(key), TTL, { retryCount: -1 });
    return { call: () => lock.release() };
  },
};

const OF_HOLDERS = /^(holders|renew|release|handOver|Redlock.extend|Redlock.release)$/;

/** The states of tests/kit/states.py, each with the methods that must succeed while it lasts. */
const STATES = {
  full_memory: OF_HOLDERS,
  no_new_clients: OF_HOLDERS,
  quarantine: OF_HOLDERS,
  maxclients: undefined,
  no_majority: undefined,
  loading: undefined,
  switch: undefined,
};

async function startServers(t: TestContext, state: string) {
  const cwd = `${process.env.REDISLOCK_ROOT}/tests`;
  const builder = spawn("python3", ["-B", "-m", "kit.states", state], { cwd, stdio: ["pipe", "pipe", "inherit"] });
  const exited = once(builder, "exit");
  t.after(() => Promise.all([builder.stdin.end(), exited]));

  const answers = createInterface(builder.stdout)[Symbol.asyncIterator]();
  async function readPort(): Promise<number> {
    const { value, done } = await answers.next();
    assert.ok(!done, "kit.states has failed");
    return Number.parseInt(value, 10);
  }

  function order(line: "begin" | "end"): Promise<unknown> {
    builder.stdin.write(`${line}\n`);
    return readPort();
  }

  return { port: await readPort(), order };
}

function prepare(clients: Client[], patience: number) {
  const settings = { retryFor: patience, logger: { warn() {} } };

  const cells = clients.flatMap((client, at) =>
    Object.entries(METHODS).map(async ([method, prepareCell]) => {
      const key = `lock of ${method}, ${current[at]!.name}, ${patience} ms`;
      const locks = new Locks(client, { ...settings, ttl: TTL, wait: 60_000 });
      const redlock = new Redlock([client], { ...settings, retryCount: 0 });
      return { method, key, ...(await prepareCell({ locks, redlock, key, patience })) };
    }),
  );
  return Promise.all(cells);
}

describe("every method", { concurrency: true }, () => {
  for (const [name, works] of Object.entries(STATES)) {
    test(`with ${name}`, async (t) => {
      const { port, order } = await startServers(t, name);
      const opened = await Promise.all(current.map((library) => library.open(port)));
      t.after(() => opened.map(({ close }) => close()));

      const clients = opened.map(({ client }) => client);
      const hasty = await prepare(clients, 2000);
      const patient = await prepare(clients, 60_000);
      const wrong: string[] = [];
      let transientErrors = 0;

      const play = ({ call, key }: (typeof hasty)[number], mayFail: boolean) =>
        call().catch((error) => {
          if (mayFail && TRANSIENT.test(error.message)) transientErrors++;
          else wrong.push(`${key}: ${error}`);
        });

      // The hasty calls end in the state, and the patient ones outlast it. Only a guarded write is never sent again.
      await order("begin");
      const outlasting = patient.map((cell) => play(cell, cell.method === "guarded"));
      await Promise.all(hasty.map((cell) => play(cell, true)));
      await Promise.all(outlasting.filter((_, at) => works?.test(patient[at]!.method)));

      await order("end");
      await Promise.all(outlasting);
      assert.deepEqual(wrong, []);
      assert.ok(transientErrors > 0, "the state has had no effect");

      await Promise.all([...hasty, ...patient].map((cell) => cell.finish?.()));

      const admin = quiet(new Redis(port, "127.0.0.1"));
      t.after(() => admin.disconnect());
      const stranded = () => admin.keys("lock of *");
      await eventually(async () => (await stranded()).length === 0, stranded);
    });
  }
});
