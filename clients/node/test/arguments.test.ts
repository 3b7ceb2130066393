/** What JavaScript programs pass, which no compiler has checked; and what a user needs the rights for. */
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { Redis } from "ioredis";
import { createClient } from "redis";
import { LockNotGrantedError, Locks } from "redislock-client";
import Redlock from "redislock-client/redlock";
import { quiet } from "./libraries.js";
import { hasGuard, type Server, start } from "./servers.js";

type Mistake = [method: string, args: unknown[], error: RegExp];

const WRONG_OPTIONS: [unknown, RegExp][] = [
  [5000, /^TypeError: options must be an object .*ttl.*, not 5000/],
  [null, /^TypeError: options/],
  [new AbortController().signal, /^TypeError: options/],
  [{ tll: 5000 }, /^TypeError: unknown option tll: the options are ttl, wait/],
  [{ toString: 1 }, /^TypeError: unknown option/],
  [{ wait: "5000" }, /^TypeError: wait must be a number .*, not '5000'/],
  [{ limit: "five" }, /^TypeError: limit/],
  [{ maxHold: "5000" }, /^TypeError: maxHold/],
  [{ shared: "false" }, /^TypeError: shared must be true or false/],
  [{ signal: new AbortController() }, /^TypeError: signal must be an AbortSignal/],
  [{ logger: console.warn }, /^TypeError: logger must be an object with a method warn/],
  [{ onEvent: "granted" }, /^TypeError: onEvent must be a function/],
  [{ ttl: 2 }, /^RangeError: ttl must be .* from 3/],
  [{ ttl: 10.5 }, /^RangeError: ttl/],
  [{ wait: NaN }, /^RangeError: wait/],
  [{ permits: 2 }, /^TypeError: permits needs a limit/],
  [{ limit: 2, permits: 3 }, /^RangeError: permits must be at most the limit of 2/],
  [{ limit: 2, permits: 1.5 }, /^RangeError: permits/],
  [{ retryFor: -1 }, /^RangeError: retryFor/],
  [{ retryFor: "5" }, /^TypeError: retryFor/],
  [{ sentinel: { name: "locks" } }, /^TypeError: (sentinel must be|unknown option sentinel)/],
  [{ limit: 0 }, /^RangeError: limit/],
];

describe("arguments", () => {
  let server: Server;
  before(async () => void (server = await start()));
  after(() => server.stop());

  async function refuses(object: object, mistakes: Mistake[]): Promise<void> {
    await server.admin.config("RESETSTAT");
    for (const [method, args, error] of mistakes)
      await assert.rejects(Reflect.get(object, method).apply(object, args), error);
    assert.doesNotMatch(await server.admin.info("commandstats"), /lock\./i);
  }

  test("of constructors", () => {
    for (const [options, error] of WRONG_OPTIONS) assert.throws(() => new Locks(server.admin, options as never), error);
    for (const client of [undefined, "localhost", Redis, [server.admin], Promise.resolve(server.admin)]) {
      assert.throws(() => new Locks(client as never), /^TypeError: client must be/);
    }
    for (const clients of [undefined, server.admin, [], [server.admin, createClient()]]) {
      assert.throws(() => new Redlock(clients as never), /^TypeError: write new Redlock\(\[client\]\)/);
    }
  });

  test("of Locks", () =>
    refuses(new Locks(server.admin), [
      ["acquire", [["orders:42"], 5000], /^TypeError: key must be .*acquire\("orders:42", { ttl: 5000 }\)/],
      ["acquire", [], /^TypeError: key/],
      ["acquire", [42], /^TypeError: key/],
      ["using", [["k"], 5000, () => {}], /^TypeError: key/],
      ["using", ["k", () => {}], /^TypeError: work must be a function/],
      ["takeOver", ["k"], /^TypeError: owner/],
      ...WRONG_OPTIONS.map(([options, error]): Mistake => ["acquire", ["k", options], error]),
    ]));

  describe("a generator, whose body would run after the release,", () => {
    const REFUSAL = /^TypeError: using\(\) can't run a generator/;

    function* rows(): Generator<string> {
      yield "row";
    }

    async function* asyncRows(): AsyncGenerator<string> {
      yield "row";
    }

    /** Each runs `work` under a lock of the key "rows". */
    const ways: ((work: () => unknown) => Promise<unknown>)[] = [
      (work) => new Locks(server.admin).using("rows", {}, work),
      (work) => new Locks(server.admin).usingAll(["rows", "more rows"], {}, work),
      (work) => new Redlock([server.admin]).using(["rows"], 60_000, work),
      (work) => {
        const locks = new Locks(server.admin);
        return locks.using("rows", {}, (reenter) => locks.using("rows", { reenter }, work));
      },
    ];

    test("is refused before any request", async () => {
      for (const work of [rows, asyncRows]) {
        await refuses(new Locks(server.admin), [
          ["using", ["k", {}, work], REFUSAL],
          ["usingAll", [["k"], {}, work], REFUSAL],
        ]);
        await refuses(new Redlock([server.admin]), [["using", [["k"], 5000, work], REFUSAL]]);
      }
    });

    test("is refused if it is bound or wrapped, and the lock is released", async () => {
      for (const using of ways) {
        for (const work of [rows.bind(null), () => rows(), () => asyncRows()]) {
          await assert.rejects(using(work), REFUSAL);
          assert.equal(await server.info("rows"), null);
        }
      }
    });

    test("may be the result of an async function, and other iterators are no generators", async () => {
      for (const using of ways) {
        for (const work of [async () => rows(), () => ["row"].values(), () => [...rows()]]) {
          assert.deepEqual([...((await using(work)) as Iterable<string>)], ["row"]);
        }
      }
    });
  });

  test("a key that looks like the code of an error is refused like any other", async () => {
    const locks = new Locks(server.admin, { wait: 0 });

    for (const key of ["WRONGTYPE", "BUSY"]) {
      await locks.using(key, {}, () => assert.rejects(locks.acquire(key), LockNotGrantedError));
    }
  });

  test("of a lock", () =>
    new Locks(server.admin).using(Buffer.from([255]), { renew: false, ttl: undefined }, (lock) =>
      refuses(lock, [
        ["renew", [5000], /^TypeError: renew\(\) takes no ttl/],
        ["guarded", ["SET", "k", undefined], /^TypeError: each word/],
        ["guarded", ["SET", "k", { a: 1 }], /^TypeError: each word/],
      ]),
    ));

  test("of another type are taken where their meaning is clear", async () => {
    const locks = new Locks(server.admin, { wait: "0", session: 0, renew: null, signal: false } as never);
    await locks.acquire("two", { limit: "2" } as never);
    await locks.acquire(new TextEncoder().encode("two").buffer as never, { limit: 2n, shared: "true" } as never);
    await assert.rejects(locks.acquire("two", { limit: "2", wait: null } as never), LockNotGrantedError);
    await locks.using("one", false as never, async (lock) => {
      await Reflect.apply(lock.renew, lock, [30_000]);
      if (!hasGuard) return;
      await lock.guarded("RPUSH", "words", ...([true, null, { toString: () => "id" }] as never[]));
      assert.deepEqual(await server.admin.lrange("words", 0, -1), ["true", "", "id"]);
    });
  });

  test("defaults that the program changes later count", async () => {
    const defaults = { wait: 0, shared: false };
    const locks = new Locks(server.admin, defaults);
    defaults.shared = true;
    await locks.using("both", {}, () => locks.using("both", {}, () => {}));
  });

  test("a copy of a lock has its fencing token and its signal", async () => {
    const lock = await new Locks(server.admin).acquire("copied", { renew: false });
    const copy = { ...lock };
    assert.deepEqual(Object.keys(copy), ["fence", "signal"]);
    await server.admin.del("copied");
    await assert.rejects(lock.renew(), (error) => error === copy.signal.reason);
  });

  test("the signal can be read through a Proxy", async () => {
    const lock = await new Locks(server.admin).acquire("proxied");
    assert.equal(new Proxy(lock, {}).signal, lock.signal);
    await lock.release();
  });

  test("of Redlock", () =>
    refuses(new Redlock([server.admin]), [
      ["acquire", ["k", 5000], /^TypeError: resources/],
      ["acquire", [["k", undefined], 5000], /^TypeError: key/],
      ["acquire", [["k"]], /^TypeError: duration/],
      ["acquire", [["k"], 5000, { retries: 1 }], /^TypeError: unknown option retries/],
      ["using", [["k"], 5000], /^TypeError: the last argument/],
    ]));

  test("a user needs three commands, and more only for waits and guarded writes", async () => {
    const allow = (rules: string) => server.admin.call("ACL", "SETUSER", "app", ...rules.split(" "));
    const url = `redis://app:secret@127.0.0.1:${server.port}`;
    await allow("on >secret ~app:*");
    const first = new Redis(url, { keyPrefix: "app:", enableReadyCheck: false });
    const second = await quiet(createClient({ url, keyPrefix: "app:" })).connect();
    for (const locks of [new Locks(first), new Locks(second)]) {
      await allow("-@all +lock.reenter +lock.release");
      await locks.using("k", {}, (lock) => assert.rejects(lock.handOver(), /NOPERM/));
      await allow("+lock.renew");
      const lock = await locks.takeOver("k", await (await locks.acquire("k")).handOver(), { session: true });
      await assert.rejects(locks.acquire("k", { wait: 0 }), LockNotGrantedError);
      await assert.rejects(locks.acquire("k", { wait: 60_000 }), /\+lock\.next/);
      await allow("+lock.next");
      await assert.rejects(locks.acquire("k", { wait: 50 }), LockNotGrantedError);
      for (const right of hasGuard ? ["+command|info", "+lock.guard", "+set"] : []) {
        await assert.rejects(lock.guarded("SET", "value", 1), /NOPERM/);
        await allow(right);
      }
      if (hasGuard) await lock.guarded("SET", "value", 1);
      await lock.release();
    }
    first.disconnect();
    second.destroy();
  });
});
