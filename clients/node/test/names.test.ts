/** Owners and connections say where they are. */
import assert from "node:assert/strict";
import crypto from "node:crypto";
import { syncBuiltinESMExports } from "node:module";
import { after, before, describe, test } from "node:test";
import { Redis } from "ioredis";
import { createClient } from "redis";
import { type Client, Locks } from "redislock-client";
import { all, quiet } from "./libraries.js";
import { type Server, start } from "./servers.js";

describe("names", () => {
  let server: Server;
  before(async () => void (server = await start()));
  after(() => server.stop());

  /** The names of the connections that locks with `session` are bound to. */
  async function namesWith(client: Client, key: string): Promise<{ owner: string; names: string[] }> {
    const lock = await new Locks(client).acquire(key, { session: true });
    const owner = String((await server.info(key))!.holders[0]!.owner);
    const list = String(await server.admin.client("LIST"));
    await lock.release();
    return { owner, names: [...list.matchAll(/ name=(\S+)/g)].map((match) => match[1]!) };
  }

  for (const library of all) {
    test(`${library.name}: host, process and program`, async ({ name: key }) => {
      const opened = await library.open(server.port);
      const { owner, names } = await namesWith(opened.client, key);
      const [, origin] = /^([\w.-]+\/\d+\/[\w.-]+)\/[0-9a-f-]{36}$/.exec(owner) ?? [];
      assert.equal(origin?.split("/")[1], `${process.pid}`, owner);
      assert.ok(names.includes(origin!), `${names}`);
      opened.close();
    });
  }

  test("an owner's random part comes from the secure source", async (t) => {
    const randomUUID = t.mock.method(crypto, "randomUUID");
    syncBuiltinESMExports();
    t.after(() => {
      randomUUID.mock.restore();
      syncBuiltinESMExports();
    });

    const { client, close } = await all[0]!.open(server.port);
    t.after(close);
    const lock = await new Locks(client).acquire(t.name);
    const owner = await lock.handOver();

    assert.ok(randomUUID.mock.calls.some(({ result }) => owner.endsWith(`/${result}`)));
  });

  test("a name that the program has chosen stays", async ({ name: key }) => {
    const first = new Redis(server.port, "127.0.0.1", { connectionName: "billing" });
    const second = quiet(createClient({ url: `redis://127.0.0.1:${server.port}`, name: "shipping" }));
    await second.connect();
    for (const [client, name] of [
      [first, "billing"],
      [second, "shipping"],
    ] as const) {
      const { names } = await namesWith(client, key);
      assert.equal(names.filter((found) => found === name).length, 2, `${names}`);
    }
    first.disconnect();
    second.destroy();
  });

  test("who may not name connections locks all the same", async ({ name: key }) => {
    await server.admin.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-client");
    const client = new Redis(server.port, "127.0.0.1", { username: "app", password: "secret" });
    const { owner, names } = await namesWith(client, key);
    assert.ok(!names.includes(owner.slice(0, owner.lastIndexOf("/"))), `${names}`);
    client.disconnect();
  });
});
