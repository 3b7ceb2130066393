/** A program for node-redlock that takes each ExecutionError for a busy lock still learns of a wrong setup. */
import assert from "node:assert/strict";
import { after, before, describe, type TestContext, test } from "node:test";
import Redlock, { ExecutionError } from "redislock-client/redlock";
import { current, type Library } from "./libraries.js";
import { run, type Server, start } from "./servers.js";

const TTL = 60_000;
const TOO_LONG = 2 * 86_400_000;

interface Program {
  redlock: Redlock;
  warnings: string[];
}

async function programOn(t: TestContext, library: Library, server: Server): Promise<Program> {
  const { client, close } = await library.open(server.port);
  t.after(close);

  const warnings: string[] = [];
  const logger = { warn: (line: string) => warnings.push(line) };
  return { redlock: new Redlock([client], { logger, retryCount: 1, retryDelay: 10 }), warnings };
}

/** Asks for locks in each way, and expects that none is granted. */
async function failToLock({ redlock }: Program, key: string, ttl: number): Promise<void> {
  for (const keys of [[key], [key, "other"]]) {
    await assert.rejects(redlock.acquire(keys, ttl), ExecutionError);
    await assert.rejects(
      redlock.using(keys, ttl, () => assert.fail("the job has run")),
      ExecutionError,
    );
  }
}

function assertOneWarning({ warnings }: Program, cause: RegExp): void {
  assert.equal(warnings.length, 1, warnings.join("\n"));
  assert.match(warnings.join(), cause);
}

for (const library of current) {
  describe(`Redlock with ${library.name}`, () => {
    let server: Server;
    before(async () => {
      server = await start();
    });
    after(() => server.stop());

    test("warns once of a missing module", async (t) => {
      const plain = await run('save ""');
      const program = await programOn(t, library, plain);
      t.after(() => plain.stop());

      await failToLock(program, "job", TTL);

      assertOneWarning(program, /lacks the redislock module/);
    });

    test("warns once of a missing permission", async (t) => {
      const program = await programOn(t, library, server);
      await server.admin.call("ACL", "SETUSER", "default", "-lock.reenter", "-lock.macquire");

      await failToLock(program, "forbidden", TTL);
      await server.admin.call("ACL", "SETUSER", "default", "+@all");
      await program.redlock.using(["forbidden"], TTL, () => {});

      assertOneWarning(program, /NOPERM/);
    });

    test("warns once of a duration above max-ttl", async (t) => {
      const program = await programOn(t, library, server);

      await failToLock(program, "long", TOO_LONG);
      await program.redlock.using(["long"], TTL, () => {});

      assertOneWarning(program, /max-ttl/);
    });

    test("warns of an extension above max-ttl, and then of another error", async (t) => {
      const program = await programOn(t, library, server);
      const lock = await program.redlock.acquire(["extended"], TTL);

      await assert.rejects(lock.extend(TOO_LONG), ExecutionError);
      assertOneWarning(program, /max-ttl/);

      await server.admin.set("data", "no lock");
      await failToLock(program, "data", TTL);
      assert.equal(program.warnings.length, 2);
      assert.match(program.warnings.join(), /WRONGTYPE/);
    });

    test("does not warn of a busy lock, and only once of a lost one", async (t) => {
      const program = await programOn(t, library, server);
      const lock = await program.redlock.acquire(["JOB"], TTL);

      await failToLock(program, "JOB", TTL);
      assert.deepEqual(program.warnings, []);

      await server.admin.del("JOB");
      await assert.rejects(lock.extend(TTL), ExecutionError);
      assertOneWarning(program, /JOB is lost/);
    });
  });
}
