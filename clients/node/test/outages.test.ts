/** An outage is not a refusal, and the program is told what goes wrong. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { after, before, describe, test } from "node:test";
import { Redis } from "ioredis";
import { type LockEvent, LockLostError, LockNotGrantedError, Locks } from "redislock-client";
import Redlock, { type ExecutionError, ResourceLockedError } from "redislock-client/redlock";
import { all, quiet } from "./libraries.js";
import { Relay } from "./relay.js";
import { eventually, type Server, start } from "./servers.js";

function recorder() {
  const lines: string[] = [];
  return { lines, warn: (line: string) => lines.push(line) };
}

describe("an outage", { concurrency: true }, () => {
  const outages: [code: string, begin: (server: Server) => string[], end: string[]][] = [
    ["OOM", () => ["CONFIG", "SET", "maxmemory", "1"], ["CONFIG", "SET", "maxmemory", "0"]],
    ["READONLY", ({ port }) => ["REPLICAOF", "127.0.0.1", `${port}`], ["REPLICAOF", "NO", "ONE"]],
    [
      "NOREPLICAS",
      () => ["CONFIG", "SET", "min-replicas-to-write", "1"],
      ["CONFIG", "SET", "min-replicas-to-write", "0"],
    ],
  ];

  for (const [code, begin, end] of outages) {
    test(`with ${code} is no refusal, and a waiter logs it once`, async (t) => {
      const server = await start();
      t.after(() => server.stop());
      const send = ([name, ...args]: string[]) => server.admin.call(name!, args);
      const logger = recorder();
      const locks = new Locks(server.admin, { logger });
      await send(begin(server));

      const failure = await locks.acquire("k", { wait: 0 }).catch((error) => error);
      assert.equal(failure.name, "LockUnavailableError");
      assert.match(String(failure.cause), new RegExp(code));

      const redlock = new Redlock([server.admin], { retryCount: 0 });
      const { attempts } = (await redlock.acquire(["k"], 5000).catch((error) => error)) as ExecutionError;
      const vote = (await attempts[0]!).votesAgainst.get(server.admin);
      assert.ok(!(vote instanceof ResourceLockedError));
      assert.match(String(vote), new RegExp(code));

      const waiters = [1, 2, 3].map(() => locks.using("k", { wait: Infinity }, () => {}));
      await eventually(async () => logger.lines.length > 0);
      assert.equal(logger.lines.length, 1);
      assert.match(logger.lines[0]!, new RegExp(`^redislock: the request for k failed.*${code}`));
      await send(end);
      await Promise.all(waiters);
    });
  }

  for (const library of all) {
    test(`of the server leaves ${library.name} nothing to send afterwards`, async (t) => {
      const server = await start();
      t.after(() => server.stop());
      const relay = await Relay.to(server.port);
      const { client, close } = await library.open(relay.port);
      t.after(close);
      const locks = new Locks(client, { logger: recorder() });
      await locks.using("k", {}, () => {});
      await server.admin.config("RESETSTAT");

      relay.goDown();
      await new Promise((resolve) => (client as unknown as Redis).once("reconnecting", resolve));
      const calls = Array.from({ length: 300 }, (_, at) => locks.acquire(`${at}`, { wait: 0 }));
      await Promise.all(calls.map((call) => assert.rejects(call, (error) => !(error instanceof LockNotGrantedError))));

      relay.isDown = false;
      await locks.using("k", { wait: Infinity }, () => {});
      assert.equal(await server.calls(/^lock\./i), 2);
    });

    test(`does not keep a wait alive when ${library.name} is closed`, async (t) => {
      const server = await start();
      t.after(() => server.stop());
      const relay = await Relay.to(server.port);
      const { client, close } = await library.open(relay.port);
      const locks = new Locks(client, { logger: recorder() });
      await locks.using("k", {}, () => {});

      relay.goDown();
      await new Promise((resolve) => (client as unknown as Redis).once("reconnecting", resolve));
      const wait = locks.acquire("k", { wait: Infinity });
      close();

      await assert.rejects(wait, (error) => !(error instanceof LockNotGrantedError));
    });
  }

  test("of the link ends a wait whose ttl is too short for it", async (t) => {
    const server = await start();
    t.after(() => server.stop());
    const relay = await Relay.to(server.port);
    const client = quiet(new Redis(relay.port, "127.0.0.1"));
    t.after(() => client.disconnect());
    const locks = new Locks(client, { wait: Infinity });

    relay.delay = 50;
    await assert.rejects(locks.acquire("k", { ttl: 20 }), /ttl of 20 ms may be too short/);
    await locks.using("k", {}, () => {});
  });
});

describe("reports", () => {
  let server: Server;
  before(async () => void (server = await start()));
  after(() => server.stop());

  test("each grant, refusal, release and loss is one event", async () => {
    const events: LockEvent[] = [];
    const logger = recorder();
    const locks = new Locks(server.admin, { logger, onEvent: (event) => events.push(event) });

    await locks.using("a\nb", {}, () => assert.rejects(locks.acquire("a\nb", { wait: 50 }), LockNotGrantedError));
    await assert.rejects(
      locks.using("a\nb", {}, async (lock) => {
        await server.admin.del("a\nb");
        await assert.rejects(lock.renew(), LockLostError);
      }),
      LockLostError,
    );

    assert.deepEqual(
      events.map(({ type, keys }) => [type, ...keys]),
      ["granted", "refused", "released", "granted", "lost"].map((type) => [type, "a\nb"]),
    );
    const [granted, refused, released] = events;
    assert.ok(released!.held >= refused!.waited && refused!.waited > 0);
    assert.deepEqual([granted!.held, refused!.held, released!.waited], [0, 0, granted!.waited]);
    assert.deepEqual(logger.lines, ["redislock: a\\x0ab is lost: the server says that it is not held"]);
  });

  test("a failing renewal is logged, and a logger or hook that fails or hangs stops no renewal", async () => {
    const lines: string[] = [];
    const logger = {
      warn(line: string) {
        lines.push(line);
        throw new Error("the disk is full");
      },
    };
    const locks = new Locks(server.admin, { logger, onEvent: () => new Promise(() => {}) });
    const lock = await locks.acquire("renewed", { ttl: 9000 });

    await server.admin.config("SET", "min-replicas-to-write", "1");
    await eventually(async () => lines.length > 0);
    const left = await server.admin.pttl("renewed");
    await server.admin.config("SET", "min-replicas-to-write", "0");
    assert.match(lines.join("\n"), /^redislock: the renewal of renewed failed.*NOREPLICAS[^\n]*$/);

    await eventually(async () => (await server.admin.pttl("renewed")) > left);
    await lock.release();
  });

  test("without a logger, warnings go to the console", async (t) => {
    const { mock } = t.mock.method(console, "warn", () => {});
    const { signal } = await new Locks(server.admin).acquire("hangs", { maxHold: 200 });
    if (!signal.aborted) await once(signal, "abort");

    await eventually(async () => mock.callCount() > 0);
    assert.match(mock.calls[0]!.arguments[0], /hangs is lost: maxHold/);
  });
});

for (const autoResendUnfulfilledCommands of [true, false]) {
  test(`a try survives a broken connection with autoResend ${autoResendUnfulfilledCommands}`, async (t) => {
    const server = await start();
    t.after(() => server.stop());

    const client = new Redis(server.port, "127.0.0.1", { autoResendUnfulfilledCommands });
    t.after(() => client.disconnect());
    const id = await client.client("ID");

    await server.admin.call("CLIENT", "PAUSE", 60_000, "WRITE");
    const request = new Locks(client, { logger: recorder() }).acquire("k", { wait: 0 });
    await eventually(async () => /blocked_clients:1/.test(await server.admin.info("clients")));
    await server.admin.call("CLIENT", "KILL", "ID", id);
    await server.admin.call("CLIENT", "UNPAUSE");

    const lock = await request;
    assert.equal(await server.calls(/^lock\.(acquire|reenter)$/i), 1);

    await lock.release();
    assert.equal(await server.info("k"), null);
  });
}
