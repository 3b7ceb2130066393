import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync } from "node:fs";
import { after, before, describe, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { hasGuard, type Server, start } from "./servers.js";

describe("the README's examples", () => {
  const folder = fileURLToPath(new URL("examples/", import.meta.url));
  let server: Server;
  before(async () => void (server = await start()));
  after(() => server.stop());

  /** Runs a program to its end, which it must find by itself. */
  async function run(name: string): Promise<string> {
    await server.admin.flushall();
    const env = { REDIS_URL: `redis://127.0.0.1:${server.port}` };
    return (await promisify(execFile)(process.execPath, [folder + name], { env, timeout: 60_000 })).stdout;
  }

  test("they do what they say", async () => {
    const output = run("readme.js");
    if (!hasGuard) return assert.rejects(output, /LOCK.GUARD needs/);
    assert.match(await output, /^11\nexport has 6 GB\n$/);

    assert.match(String(await server.admin.get("order:42:state")), /sent under \d+/);
    assert.deepEqual((await server.admin.keys("*")).sort(), ["order:42:state", "stock:7:left"]);
  });

  test("a program's test needs no server", async () => {
    assert.match(await run("plain-2.js"), /pass 1\n/);
  });
});

test("the package has its licenses, and its README has no link that is dead on a registry's page", () => {
  const packed = (name: string): string => readFileSync(`node_modules/redislock-client/${name}`, "utf8");
  const source = (name: string): string => readFileSync(`${process.env.REDISLOCK_ROOT}/${name}`, "utf8");
  for (const name of ["LICENSE-MIT", "LICENSE-APACHE"]) assert.equal(packed(name), source(name));
  assert.doesNotMatch(packed("README.md"), /\]\((?!https:|#)/);
  const address = /^repository = "(.*)"/m.exec(source("Cargo.toml"))?.[1];
  assert.equal(JSON.parse(packed("package.json")).homepage, address);
});
