/** A holder must not rely on a lease that may have ended, also when two causes come together. */
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { Redis } from "ioredis";
import Redlock, { ExecutionError } from "redislock-client/redlock";
import { eventually, type Server, start } from "./servers.js";

const logger = { warn() {} };

describe("a lock of node-redlock", { concurrency: true }, () => {
  let server: Server;

  before(async () => {
    server = await start();
  });
  after(() => server.stop());

  test("is lost with the second of two keys that were taken one by one", async (t) => {
    // Without this permission, each key gets a lease of its own.
    await server.admin.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-lock.macquire");
    const client = new Redis(server.port, "127.0.0.1", { username: "app", password: "secret" });
    t.after(() => client.disconnect());

    let wasTold = false;
    const work = new Redlock([client], { logger }).using(["first", "second"], 9000, async (signal) => {
      assert.equal(await server.admin.del("second"), 1);

      await eventually(async () => signal.aborted);
      wasTold = true;
    });

    await assert.rejects(work, ExecutionError);
    assert.ok(wasTold);
  });
});
