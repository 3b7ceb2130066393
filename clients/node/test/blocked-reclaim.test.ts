/** The thread that renews for a blocked event loop keeps the conditions of RECLAIM in docs/commands.md. */
import assert from "node:assert/strict";
import { describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { BlockedHolder } from "./blocked-holder.js";
import { promote, startGroup, startTrio } from "./groups.js";
import { Relay } from "./relay.js";
import { eventually, type Server } from "./servers.js";

const TTL = 6000;

/** A holder whose client, "only", reaches the server through the relay. */
async function connect(t: TestContext, server: Server): Promise<{ holder: BlockedHolder; relay: Relay }> {
  const relay = await Relay.to(server.port);
  const holder = new BlockedHolder(t);

  await holder.order("open", "only", {
    library: "ioredis",
    kind: "single",
    options: { host: "127.0.0.1", port: relay.port },
  });
  return { holder, relay };
}

/** The keys of all reclaims that were sent. */
function reclaimed({ requests }: Relay): Set<string> {
  const reclaims = requests.split("LOCK.RENEW").filter((command) => command.includes("\nRECLAIM\r"));
  return new Set(reclaims.map((command) => command.split("\r\n")[2]!));
}

/** Holds back the next data with `text`. Resolves when they have come, with the function that lets them pass. */
function intercept(relay: Relay, text: string): Promise<() => void> {
  const caught = Promise.withResolvers<() => void>();

  relay.holdBack = (data) => {
    if (!data.includes(text)) return undefined;

    relay.holdBack = undefined;
    return new Promise((pass) => caught.resolve(pass));
  };
  return caught.promise;
}

describe("the thread", { concurrency: 3, timeout: 120_000 }, () => {
  test("reclaims no lease that was released, taken over, bound to a session or lost in the failover", async (t) => {
    const ttl = 10_000;
    const trio = await startTrio(t);
    const { primary, successor } = trio;
    const { holder, relay } = await connect(t, primary);

    for (const key of ["kept", "released", "taken over"]) await holder.order("acquire", "only", key, { ttl });
    await holder.order("takeOver", "only", "taken over", { ttl });
    await holder.order("acquire", "only", "session", { ttl, session: true });
    await primary.admin.call("WAIT", 2, 0);

    // The successor misses the release, the rival's grant, and one of the holder's grants.
    trio.link.goDown();
    await holder.order("acquire", "only", "unknown", { ttl });
    await holder.order("release", "released");
    assert.ok(await primary.admin.call("LOCK.ACQUIRE", "released", "rival", 30_000, "WAIT", 10_000));

    await primary.stop();
    await promote(trio);
    relay.target = successor.port;
    assert.equal(await successor.admin.exists("released"), 1);

    assert.deepEqual(Object.keys(await holder.lossesAfter(ttl)).sort(), ["session", "taken over", "unknown"]);
    assert.deepEqual(reclaimed(relay), new Set(["kept", "unknown"]));
    assert.deepEqual(await successor.admin.keys("*"), ["kept"]);
  });

  /** The holder has the key "k", and is blocked in a quarantine. */
  async function blockInQuarantine(t: TestContext, interceptedText: (fence: number) => string) {
    const { primary, quarantine } = await startGroup(t);
    const { holder, relay } = await connect(t, primary);
    const fence = await holder.order("acquire", "only", "k", { ttl: TTL });

    // However long the quarantine takes to begin, the thread's first renewal meets it.
    const renewal = intercept(relay, "LOCK.RENEW");
    await quarantine();
    const passRenewal = await renewal;
    const intercepted = intercept(relay, interceptedText(fence));
    passRenewal();

    return { primary, holder, relay, pass: await intercepted };
  }

  /** The server keeps the lease, as a new primary does that has missed the release. */
  async function releaseInVain(holder: BlockedHolder, relay: Relay): Promise<void> {
    const release = intercept(relay, "lock.release");
    await holder.order("release", "k");
    await release;
  }

  test("sends no reclaim if the loop has released while the refusal was on its way", async (t) => {
    const { primary, holder, relay, pass } = await blockInQuarantine(t, () => "-QUARANTINE");

    await releaseInVain(holder, relay);
    pass();

    await primary.until("k", (info) => info === null);
    assert.deepEqual(reclaimed(relay), new Set());
  });

  test("renews no more if the loop has released while the reclaim was on its way, and a rival gets the lock", async (t) => {
    const { primary, holder, relay, pass } = await blockInQuarantine(t, () => "RECLAIM\r");

    await releaseInVain(holder, relay);
    relay.requests = "";
    pass();
    await eventually(async () => /lock_reclaims:1\b/.test(await primary.admin.info("everything")));
    await assert.rejects(primary.admin.call("LOCK.ACQUIRE", "k", "rival", TTL), /QUARANTINE/);

    await primary.admin.call("LOCK.QUARANTINE", "END");
    assert.ok(await primary.admin.call("LOCK.ACQUIRE", "k", "rival", TTL, "WAIT", 3 * TTL));
    assert.doesNotMatch(relay.requests, /LOCK\.RENEW/);
  });

  /** It counts from a renewal, which is sent after 0.43 of the ttl. The thread waits 5 s for a reply. */
  const untilLeaseIsOver = () => sleep(0.6 * TTL);

  test("sends no reclaim if the lease has ended while the refusal was on its way", async (t) => {
    const { holder, relay, pass } = await blockInQuarantine(t, () => "-QUARANTINE");

    await untilLeaseIsOver();
    pass();

    await eventually(async () => relay.sockets.at(-1)!.destroyed);
    assert.deepEqual(reclaimed(relay), new Set());
    assert.deepEqual(Object.keys(await holder.order("losses")), ["k"]);
  });

  test("does not rely on a reclaim whose reply comes after the old deadline", async (t) => {
    const { holder, relay, pass } = await blockInQuarantine(t, (fence) => `:${fence}\r`);

    await untilLeaseIsOver();
    pass();

    await eventually(async () => relay.sockets.at(-1)!.destroyed);
    assert.deepEqual(reclaimed(relay), new Set(["k"]));
    assert.deepEqual(Object.keys(await holder.order("losses")), ["k"]);
  });
});
