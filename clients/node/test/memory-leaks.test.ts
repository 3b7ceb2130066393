/** A call that is over leaves no timer, listener or list entry that keeps it in memory. */
import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { after, before, describe, type TestContext, test } from "node:test";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { Redis } from "ioredis";
import { LockLostError, type LockOptions, Locks } from "redislock-client";
import Redlock from "redislock-client/redlock";
import { MemoryClient } from "redislock-client/testing";
import { eventually, type Server, start } from "./servers.js";

setFlagsFromString("--expose-gc");
const collectGarbage: () => void = runInNewContext("gc");

/** A timer that was forgotten outlasts the test. */
const LONG = 600_000;

function untilCollected(reference: WeakRef<object>): Promise<void> {
  return eventually(async () => {
    collectGarbage();
    return reference.deref() === undefined;
  });
}

/** What a program keeps for its whole life. */
interface Program {
  locks: Locks;
  redlock: Redlock;
  server?: Server;
}

/** Each of these uses the options for a call, and ends that call. */
type Calls = Record<string, (program: Program, key: string, options: LockOptions) => Promise<unknown>>;

const CALLS: Calls = {
  "a released lock": ({ locks }, key, options) => locks.using(key, options, (lock) => lock.signal.throwIfAborted()),

  "a nested call": ({ locks }, key, options) =>
    locks.using(key, {}, async (outer) => {
      await locks.using(key, { ...options, reenter: outer }, () => {});

      assert.deepEqual(getEventListeners(outer.signal, "abort"), []);
    }),

  "a lock of node-redlock that was extended and released": async ({ redlock }, key, { logger, onEvent }) => {
    const lock = await redlock.acquire([key], LONG, { logger, onEvent });
    const extended = await lock.extend(LONG);

    await extended.release();
  },
};

/** A MemoryClient keeps these until its next timer, which comes after one ttl. */
const CALLS_IN_SERVER: Calls = {
  "a lock that was handed over and taken over": async ({ locks }, key, options) => {
    const first = await locks.acquire(key, options);
    const second = await locks.takeOver(key, await first.handOver(), options);

    await second.release();
  },

  "a lost session lock that is never released": async ({ locks, server }, key, options) => {
    const lock = await locks.acquire(key, { ...options, session: true });
    await server!.admin.call("LOCK.BREAK", key);

    await assert.rejects(lock.renew(), LockLostError);
  },
};

describe("the garbage collector frees", () => {
  let server: Server;

  before(async () => {
    server = await start();
  });
  after(() => server.stop());

  function connect(t: TestContext): Redis {
    const client = new Redis(server.port, "127.0.0.1");
    t.after(() => client.disconnect());
    return client;
  }

  function inServer(t: TestContext): Program {
    const client = connect(t);

    return { locks: new Locks(client), redlock: new Redlock([client]), server };
  }

  function inMemory(): Program {
    const client = new MemoryClient();

    return { locks: new Locks(client), redlock: new Redlock([client]) };
  }

  for (const { open, calls } of [
    { open: inServer, calls: { ...CALLS, ...CALLS_IN_SERVER } },
    { open: inMemory, calls: CALLS },
  ]) {
    for (const [name, call] of Object.entries(calls)) {
      test(`${open.name}: ${name}`, async (t) => {
        const program = open(t);
        const shutdown = new AbortController();

        // Everything that belongs to a call refers to its options, so their logger stands for all of it.
        async function callWithNewLogger(): Promise<WeakRef<object>> {
          const logger = { warn() {} };
          const times = { ttl: LONG, wait: LONG, retryFor: LONG };

          await call(program, t.name, { ...times, logger, onEvent() {}, signal: shutdown.signal });
          return new WeakRef(logger);
        }

        await untilCollected(await callWithNewLogger());

        assert.deepEqual(getEventListeners(shutdown.signal, "abort"), []);
        await program.locks.close();
      });
    }
  }

  test("the reply to a request", async (t) => {
    const client = connect(t);
    const replies: WeakRef<object>[] = [];

    const sendCommand = client.sendCommand.bind(client);
    client.sendCommand = async (command, stream) => {
      const reply = await sendCommand(command, stream);
      if (command.name === "lock.reenter") replies.push(new WeakRef(reply as object));
      return reply;
    };

    await new Locks(client).using(t.name, {}, () => {});

    await untilCollected(replies[0]!);
  });

  test("the connection for sessions, when the client is closed", async (t) => {
    const client = connect(t);
    const duplicates: WeakRef<object>[] = [];

    const duplicate = client.duplicate.bind(client);
    client.duplicate = ((options: object) => {
      const copy = duplicate(options);
      duplicates.push(new WeakRef(copy));
      return copy;
    }) as never;

    await new Locks(client).using(t.name, { session: true }, () => {});
    client.disconnect();

    await untilCollected(duplicates[0]!);
  });
});
