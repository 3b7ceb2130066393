/** The thread that renews for a blocked event loop trusts the certificates that its program trusts, and no others. */
import assert from "node:assert/strict";
import { after, before, describe, type TestContext, test } from "node:test";
import { BlockedHolder } from "./blocked-holder.js";
import { newTlsListener, type TlsListener } from "./certificates.js";
import type { Recipe } from "./holder-program.js";
import { run, type Server } from "./servers.js";

/** On a busy machine, a new thread needs seconds to load the certificates and to connect. */
const TTL = 8000;

describe("the thread's certificates", { concurrency: 3 }, () => {
  let tls: TlsListener;
  let server: Server;
  let recipe: Recipe;

  before(async () => {
    tls = await newTlsListener();
    server = await run('save ""', `loadmodule "${process.env.REDISLOCK_MODULE}"`, ...tls.settings);
    recipe = { library: "ioredis", kind: "single", options: { host: "127.0.0.1", port: tls.port, tls: {} } };
  });
  after(() => server.stop());

  async function assertKept(t: TestContext, holder: BlockedHolder): Promise<void> {
    await holder.lockWithEach({ [t.name]: recipe }, TTL);

    assert.deepEqual(await holder.lossesAfter(TTL), {});
  }

  // Other systems keep their certificates in a store that a test can't replace.
  describe("are those of the system", { concurrency: true, skip: process.platform !== "linux" }, () => {
    const ways = {
      "--use-system-ca": { flags: ["--use-system-ca"], env: {} },
      NODE_USE_SYSTEM_CA: { flags: [], env: { NODE_USE_SYSTEM_CA: "1" } },
      "--use-openssl-ca": { flags: ["--use-openssl-ca"], env: {} },
    };

    for (const [name, { flags, env }] of Object.entries(ways)) {
      test(`with ${name}`, (t) =>
        assertKept(t, new BlockedHolder(t, { flags, env: { ...env, SSL_CERT_FILE: tls.certificatePath } })));
    }
  });

  test("include NODE_EXTRA_CA_CERTS", (t) =>
    assertKept(t, new BlockedHolder(t, { env: { NODE_EXTRA_CA_CERTS: tls.certificatePath } })));

  test("are those that the program has set", async (t) => {
    const holder = new BlockedHolder(t);
    await holder.order("trustOnly", [tls.certificate]);

    await assertKept(t, holder);
  });

  test("lack one that the program has ceased to trust", async (t) => {
    const holder = new BlockedHolder(t, { env: { NODE_EXTRA_CA_CERTS: tls.certificatePath } });
    await holder.order("open", "only", recipe);
    await holder.order("trustOnly", []);
    await holder.order("acquire", "only", "distrusted", { ttl: TTL });

    assert.deepEqual(Object.keys(await holder.lossesAfter(TTL)), ["distrusted"]);
  });
});
