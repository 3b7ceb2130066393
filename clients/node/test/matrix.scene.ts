/** Every method in every state of a server: the result is right or a transient error, and no lock is stranded. */
import assert from "node:assert/strict";
import { describe, type TestContext, test } from "node:test";
import { Redis } from "ioredis";
import { type Client, LockNotGrantedError, Locks, LocksClosedError } from "redislock-client";
import Redlock from "redislock-client/redlock";
import { startGroup } from "./groups.js";
import { current, quiet } from "./libraries.js";
import { Relay } from "./relay.js";
import { eventually, hasGuard, run, type Server, start } from "./servers.js";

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
    return { call: () => Promise.all([locks.using(key, { wait: patience }, isNext), holder.release()]) };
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

interface State {
  server: Server;
  /** The server that has the locks in the end. */
  successor?: Server;
  /** The methods that must succeed while the state lasts. */
  works?: RegExp;
  begin(relay: Relay): Promise<unknown>;
  end(relay: Relay): Promise<unknown>;
}

const OF_HOLDERS = /^(holders|renew|release|handOver|Redlock.extend|Redlock.release)$/;

async function withSetting(t: TestContext, name: string, during: string, after: string): Promise<State> {
  const server = await start();
  t.after(() => server.stop());
  return {
    server,
    works: OF_HOLDERS,
    begin: () => server.admin.config("SET", name, during),
    end: () => server.admin.config("SET", name, after),
  };
}

const STATES: Record<string, (t: TestContext) => Promise<State>> = {
  "full memory": (t) => withSetting(t, "maxmemory", "1", "0"),
  maxclients: (t) => withSetting(t, "maxclients", "1", "1000"),

  async "maxclients, after the connections broke"(t) {
    const state = await withSetting(t, "maxclients", "1", "1000");
    return { ...state, works: undefined, begin: (relay) => state.begin(relay).then(() => relay.cut()) };
  },

  async "a quarantine"(t) {
    const { primary, quarantine } = await startGroup(t);
    return {
      server: primary,
      works: OF_HOLDERS,
      begin: quarantine,
      end: () => primary.admin.call("LOCK.QUARANTINE", "END"),
    };
  },

  async "no majority"(t) {
    const { primary, replica } = await startGroup(t);
    return {
      server: primary,
      begin: async () => replica.process.kill("SIGSTOP"),
      end: async () => replica.process.kill("SIGCONT"),
    };
  },

  async loading(t) {
    // A server that loads its append-only file answers its clients after each thousand commands.
    const slowly = ["appendonly yes", "key-load-delay 500"];
    const debugging = hasGuard ? ["enable-debug-command yes"] : [];
    const server = await run('save ""', ...slowly, ...debugging, `loadmodule "${process.env.REDISLOCK_MODULE}"`);
    const loader = quiet(new Redis(server.port, "127.0.0.1"));
    t.after(() => Promise.all([loader.disconnect(), server.stop()]));

    let loaded: Promise<unknown>;
    return {
      server,
      async begin() {
        await loader.pipeline(Array.from({ length: 30_000 }, () => ["incr", "ballast"])).exec();
        loaded = loader.call("DEBUG", "LOADAOF");
        await eventually(async () => /^loading:1/m.test(await server.admin.info("persistence")));
      },
      end: () => server.admin.config("SET", "key-load-delay", "0").then(() => loaded),
    };
  },

  // The clients stay with the former primary until the state ends.
  async "a switch"(t) {
    const { primary, replica } = await startGroup(t);
    return {
      server: primary,
      successor: replica,
      async begin() {
        await primary.admin.call("FAILOVER");
        await eventually(async () => /role:slave.*no-failover/s.test(await primary.admin.info("replication")));
      },
      async end(relay) {
        relay.target = replica.port;
        relay.cut();
      },
    };
  },
};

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
  for (const [name, setUp] of Object.entries(STATES)) {
    test(`with ${name}`, async (t) => {
      const state = await setUp(t);
      const relay = await Relay.to(state.server.port);
      const opened = await Promise.all(current.map((library) => library.open(relay.port)));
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
      await state.begin(relay);
      const outlasting = patient.map((cell) => play(cell, cell.method === "guarded"));
      await Promise.all(hasty.map((cell) => play(cell, true)));
      await Promise.all(outlasting.filter((_, at) => state.works?.test(patient[at]!.method)));

      await state.end(relay);
      await Promise.all(outlasting);
      assert.deepEqual(wrong, []);
      assert.ok(transientErrors > 0, "the state has had no effect");

      await Promise.all([...hasty, ...patient].map((cell) => cell.finish?.()));
      const stranded = () => (state.successor ?? state.server).admin.keys("lock of *");
      await eventually(async () => (await stranded()).length === 0, stranded);
    });
  }
});
