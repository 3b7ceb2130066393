/** The thread that renews for a blocked event loop does not disturb its process. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { after, before, describe, test } from "node:test";
import { promisify } from "node:util";
import { TTL } from "./blocking.js";
import { type Server, start } from "./servers.js";

const BLOCK = `Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ${1.1 * TTL});`;

/** Prints whether a lock is lost after a long wait, and why it is lost after a long block. */
const WAIT_AND_BLOCK = `
  const lock = await locks.acquire(key);
  await new Promise((resolve) => setTimeout(resolve, ${1.1 * TTL}));
  console.log(lock.signal.aborted);

  ${BLOCK}
  console.log(lock.signal.reason?.message);`;

/** Takes a lock while the process has no file descriptor left, and waits until the thread has failed. */
const FAIL_AT_START = `
  const fs = require("fs");
  await locks.holders(key);
  const failed = new Promise((resolve) => process.once("worker", (worker) => worker.once("error", resolve)));

  const files = [];
  try {
    for (;;) files.push(fs.openSync("/dev/null"));
  } catch {}
  const first = await locks.acquire(key);
  await failed;`;
const FEW_FILES = ["sh", "-c", 'ulimit -n 100 && exec "$0" "$1"', process.execPath];

interface Launch {
  /** The command, without the file of the program. */
  command?: string[];
  env?: Record<string, string>;
}

describe("the thread", { concurrency: 3 }, () => {
  let server: Server;

  before(async () => {
    server = await start();
  });
  after(() => server.stop());

  function write(name: string, code: string): string {
    const path = resolve(mkdtempSync("program-"), name);
    writeFileSync(path, code);
    return path;
  }

  /** Runs a program that has `locks`, and closes its client. It must end by itself, and print no error. */
  async function outputOf(work: string, { command = [process.execPath], env }: Launch = {}): Promise<string> {
    const code = `
      const { Redis } = require("ioredis");
      const { Locks } = require("redislock-client");
      const redis = new Redis(${server.port}, "127.0.0.1");
      const locks = new Locks(redis, { ttl: ${TTL}, logger: { warn() {} } });
      const key = "lock of " + process.pid;

      (async () => { ${work} })().finally(() => redis.disconnect());`;

    const [program, ...options] = command;
    const settings = { env: { ...process.env, ...env }, timeout: 120_000 };
    const { stdout, stderr } = await promisify(execFile)(program!, [...options, write("main.cjs", code)], settings);

    assert.equal(stderr, "");
    return stdout.trim();
  }

  test("does not keep a process alive that holds a lock", async () => {
    const key = await outputOf("await locks.acquire(key); console.log(key);");

    await server.until(key, (info) => info === null);
  });

  test("is started only for a renewed lock, ends when idle, and is started again", async () => {
    const output = await outputOf(`
      const threads = [];
      process.on("worker", (worker) => threads.push(worker));

      await locks.using(key, { renew: false }, () => {});
      console.log(threads.length);

      for (let count = 0; count < 100; count++) await locks.using(key, {}, () => {});
      await new Promise((resolve) => threads[0].on("exit", resolve));
      console.log(threads.length);

      await locks.using(key, {}, () => { ${BLOCK} });
      console.log(threads.length);`);

    assert.equal(output, "0\n1\n2");
  });

  test("leaves nothing of the import that Jest would report as an open handle", async () => {
    const watcher = `
      globalThis.resources = [];
      const init = (id, type, trigger, resource) => type === "redislock" && resources.push(resource);
      globalThis.hook = require("async_hooks").createHook({ init }).enable();`;
    const work = `
      hook.disable();
      await locks.using(key, {}, () => {});
      console.log(resources.map((resource) => resource.hasRef?.() ?? true).join());`;

    const command = [process.execPath, "--require", write("watcher.cjs", watcher)];
    assert.equal(await outputOf(work, { command }), "false");
  });

  test("runs none of the program's preloads", async () => {
    const log = write("log", "");
    const code = `require("fs").appendFileSync(${JSON.stringify(log)}, require("worker_threads").threadId + " ");`;

    await outputOf(`await locks.using(key, {}, () => { ${BLOCK} });`, {
      command: [process.execPath, "--require", write("argument.cjs", code)],
      env: { NODE_OPTIONS: `--require ${write("variable.cjs", code)}` },
    });

    assert.equal(readFileSync(log, "utf8"), "0 0 ");
  });

  describe("under a limit on address space", { skip: process.platform !== "linux" }, () => {
    // Otherwise each thread of the process reserves 64 MB at its first allocation, whenever that is.
    const env = { MALLOC_ARENA_MAX: "1" };
    const KILOBYTES = `Number(/VmPeak:\\s*(\\d+)/.exec(require("fs").readFileSync("/proc/self/status", "utf8"))[1])`;

    /** Runs the work in a process that may reserve so many more megabytes than one without the thread. */
    async function outputWithRoom(megabytes: number, work: string): Promise<string> {
      const usual = await outputOf(`await locks.holders(key); console.log(${KILOBYTES});`, { env });
      const limit = Number(usual) + 1024 * megabytes;

      const command = ["sh", "-c", `ulimit -v ${limit} && exec "$0" "$1"`, process.execPath];
      return outputOf(work, { command, env });
    }

    test("renews, and leaves half of the room to the program", async () => {
      const work = `
        const before = ${KILOBYTES};
        await locks.using(key, {}, () => { ${BLOCK} });
        console.log((${KILOBYTES} - before) / 1024);`;

      const megabytes = Number(await outputWithRoom(900, work));
      assert.ok(megabytes < 450, `the thread has reserved ${megabytes} MB`);
    });

    test("is not started if it does not fit, and the event loop then renews alone", async () => {
      assert.match(await outputWithRoom(100, WAIT_AND_BLOCK), /^false\n.* is lost: .*too little address space/);
    });
  });

  test("may be forbidden, and the event loop then renews alone", async () => {
    const command = [process.execPath, "--no-warnings", "--permission", "--allow-fs-read=*", "--allow-net"];

    assert.match(await outputOf(WAIT_AND_BLOCK, { command }), /^false\n.* is lost: .*could not run .*--allow-worker/);
  });

  test("is replaced at the next lock if it has failed at its start, and then renews the earlier lock, too", async () => {
    const work = `${FAIL_AT_START}
      for (const file of files) fs.closeSync(file);
      await locks.using(key + " later", {}, () => { ${BLOCK} });
      console.log(first.signal.aborted);`;

    assert.equal(await outputOf(work, { command: FEW_FILES }), "false");
  });

  test("is not started for each lock while it keeps failing, and a loss names the failure", async () => {
    const work = `${FAIL_AT_START}
      let starts = 0;
      process.on("worker", () => starts++);
      const began = performance.now();
      for (let count = 0; count < 200; count++) await locks.using(key + " later", {}, () => {});
      console.log(starts <= 2 + (performance.now() - began) / 1000);

      await new Promise((resolve) => process.once("worker", (worker) => worker.once("error", resolve)));
      ${BLOCK}
      console.log(first.signal.reason.message);`;

    assert.match(await outputOf(work, { command: FEW_FILES }), /^true\n.* is lost: .*could not run .*EMFILE/);
  });

  test("may lack shared memory, and the program still gets its lock", async () => {
    const work = `
      const Real = SharedArrayBuffer;
      globalThis.SharedArrayBuffer = function (size) {
        return new Real(size > 8 ? Number.MAX_SAFE_INTEGER : size);
      };
      ${WAIT_AND_BLOCK}`;

    assert.match(await outputOf(work), /^false\n.* is lost: .*could not be told of the lease/);
  });
});
