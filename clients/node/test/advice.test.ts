/** No error or warning asks the program for a command that the package sends by itself. */
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { Locks } from "redislock-client";
import { ioredis } from "./libraries.js";
import { Relay } from "./relay.js";
import { eventually, type Server, start } from "./servers.js";

/** As after a failover, the client stays with its server, while the connection of its mailbox leads to `other`. */
async function warningOfWaitWithMailboxAt(t: TestContext, other: Server): Promise<string> {
  const server = await start();
  const relay = await Relay.to(server.port);
  const { client, close } = await ioredis.open(relay.port);
  t.after(() => Promise.all([close(), server.stop(), other.stop()]));

  const warnings: string[] = [];
  const locks = new Locks(client, { logger: { warn: (line) => warnings.push(line) } });
  await locks.acquire("taken");
  relay.target = other.port;

  // The warning quotes the error that the call would give if its time were over.
  locks.acquire("taken", { wait: Infinity }).catch(() => {});
  await eventually(async () => warnings.length > 0);
  return warnings[0]!;
}

test("a wait whose mailbox is in another server does not ask for LOCK.NEXT", async (t) => {
  const warning = await warningOfWaitWithMailboxAt(t, await start());

  assert.match(warning, /NOMAILBOX this server has no such mailbox/);
  assert.doesNotMatch(warning, /LOCK\.NEXT/);
});

test("a wait whose mailbox would be in a replica does not ask for LOCK.NEXT", async (t) => {
  const [replica, primary] = await Promise.all([start(), start()]);
  t.after(() => primary.stop());
  await replica.admin.replicaof("127.0.0.1", primary.port);

  const warning = await warningOfWaitWithMailboxAt(t, replica);

  assert.match(warning, /READONLY a replica has no mailboxes/);
  assert.doesNotMatch(warning, /LOCK\.NEXT/);
});
