/** What a release, an abort and a close must undo, and what they must leave alone. */
import assert from "node:assert/strict";
import { describe, type TestContext, test } from "node:test";
import { setImmediate as nextIteration, setTimeout as sleep } from "node:timers/promises";
import { Redis, type RedisOptions } from "ioredis";
import { LockLostError, Locks, NoAnswerError } from "redislock-client";
import { MemoryClient } from "redislock-client/testing";
import { quiet } from "./libraries.js";
import { Relay } from "./relay.js";
import { eventually, run, type Server, start } from "./servers.js";

/** Neither a lease nor a wait ends by itself during a test. */
const LONG = 600_000;
const DEFAULTS = { ttl: LONG, wait: LONG, logger: { warn() {} } };

interface Program {
  server: Server;
  relay: Relay;
  client: Redis;
  locks: Locks;
}

/** A program on a new server, where a rival holds the key "busy". */
async function setUp(t: TestContext, options: RedisOptions = {}): Promise<Program> {
  const server = await start();
  t.after(() => server.stop());
  await server.admin.call("LOCK.ACQUIRE", "busy", "rival", LONG);

  const relay = await Relay.to(server.port);
  const client = quiet(new Redis(relay.port, "127.0.0.1", options));
  t.after(() => client.disconnect());
  await client.ping();

  return { server, relay, client, locks: new Locks(client, DEFAULTS) };
}

/** Keeps the commands with this name in the client, as a slow hook does, until the returned function is called. */
function holdBack(client: Redis, name: string): () => void {
  const { promise: isFree, resolve: letGo } = Promise.withResolvers<void>();

  const sendCommand = client.sendCommand.bind(client);
  client.sendCommand = async (command, stream) => {
    if (command.name.toLowerCase() === name) await isFree;
    return sendCommand(command, stream);
  };

  return letGo;
}

/** Returns a list that gets each private connection that the package opens from now on. */
function watchConnections(client: Redis): Redis[] {
  const connections: Redis[] = [];

  const duplicate = client.duplicate.bind(client);
  client.duplicate = ((options: object) => {
    const connection = duplicate(options) as Redis;
    connections.push(connection);
    return connection;
  }) as never;

  return connections;
}

const isOpen = (connection: Redis): boolean => !connection.stream.destroyed;

/** Resolves when the client has closed, and the package has had its turn to react. */
async function disconnect(client: Redis): Promise<void> {
  const ended = new Promise((resolve) => client.once("end", resolve));
  client.disconnect();

  await ended;
}

describe("a release", { concurrency: true }, () => {
  test("leaves the other locks of the session's connection alone", async (t) => {
    const { server, locks } = await setUp(t);
    const first = await locks.acquire("first", { session: true });
    const second = await locks.acquire("second", { session: true });

    await first.release();

    await second.renew();
    assert.equal(await server.admin.exists("first", "second"), 1);
  });

  test("drops a renewal that is due, but has not been sent", async (t) => {
    const { relay, client, locks } = await setUp(t);
    const other = await locks.acquire("other");
    const lock = await locks.acquire("short", { ttl: 6000 });

    // Only two renewals are sent at a time, so the one that is due after 2 seconds waits behind these.
    const letGo = holdBack(client, "lock.renew");
    const renewals = [other.renew(), other.renew()];
    await sleep(2100);

    // On a busy machine the lease may have expired. That must drop the renewal, too.
    await lock.release().catch(() => {});
    relay.requests = "";
    letGo();
    await Promise.allSettled(renewals);
    await other.renew();

    assert.match(relay.requests, /other/);
    assert.doesNotMatch(relay.requests, /LOCK.RENEW\r\n\$5\r\nshort/);
  });

  test("ends an inner lock at the end of an `await using` block", async () => {
    const locks = new Locks(new MemoryClient(), { wait: 0 });
    const outer = await locks.acquire("k");

    {
      await using _inner = await locks.acquire("k", { reenter: outer });
    }

    await locks.acquire("k", { reenter: outer });
  });

  test("does not wait for a nested call that got its turn just before the loss", async () => {
    const client = new MemoryClient();
    const locks = new Locks(client, DEFAULTS);
    const outer = await locks.acquire("k");

    const nested = locks.acquire("k", { reenter: outer });
    client.lose("k");
    await assert.rejects(nested, LockLostError);

    const release = Promise.race([outer.release(), nextIteration()]);
    await assert.rejects(release, LockLostError);
  });

  test("is still possible after a hand-over has failed, and so is a nested call", async () => {
    const client = new MemoryClient();
    const locks = new Locks(client, DEFAULTS);
    const lock = await locks.acquire("k");

    client.isDown = true;
    await assert.rejects(lock.handOver(), NoAnswerError);
    client.isDown = false;

    await locks.using("k", { reenter: lock }, () => {});
    await lock.release();
    assert.deepEqual(await locks.holders("k"), []);
  });
});

describe("an abort", { concurrency: true }, () => {
  test("takes a wait for several keys out of the queue", async (t) => {
    const { server, locks } = await setUp(t);

    // This waiter keeps the mailbox open. Otherwise its end would also empty the queue.
    const staying = locks.using("busy", {}, () => {});
    const patience = new AbortController();
    const leaving = locks.acquireAll(["free", "busy"], { signal: patience.signal });
    await server.until("busy", (info) => info?.waiters === 2);

    patience.abort(new Error("enough"));
    await assert.rejects(leaving, /enough/);
    await server.until("busy", (info) => info?.waiters === 1);

    await server.admin.call("LOCK.RELEASE", "busy", "rival");
    await staying;
  });

  test("releases the grant of a request that its first release has overtaken", async (t) => {
    const { server, client, locks } = await setUp(t);
    const letGo = holdBack(client, "lock.reenter");
    const patience = new AbortController();
    const request = locks.acquire("free", { signal: patience.signal });

    patience.abort(new Error("enough"));
    await assert.rejects(request, /enough/);
    await eventually(async () => (await server.calls(/^lock.release/i)) === 1);

    letGo();
    await eventually(async () => (await server.calls(/^lock.reenter/i)) === 1);
    await server.until("free", (info) => info === null);
  });

  test("of a takeover that waits for its turn leaves the lease as it is", async (t) => {
    const { server, locks } = await setUp(t);
    const other = await locks.acquire("other");
    const owner = await (await locks.acquire("job")).handOver();

    // Only two renewals are sent at a time, so the takeover's waits behind these.
    const renewals = [other.renew(), other.renew()];
    const patience = new AbortController();
    const takeover = locks.takeOver("job", owner, { ttl: 60_000, signal: patience.signal });

    patience.abort(new Error("enough"));
    await assert.rejects(takeover, /enough/);
    await Promise.all(renewals);
    await other.renew();
    assert.ok((await server.admin.pttl("job")) > 60_000);

    await locks.takeOver("job", owner, { ttl: 60_000 });
    assert.ok((await server.admin.pttl("job")) <= 60_000);
  });
});

describe("close()", () => {
  test("waits for a release, also when it is called twice", async (t) => {
    const { server, client, locks } = await setUp(t);
    const lock = await locks.acquire("held");
    const letGo = holdBack(client, "lock.release");
    const release = lock.release();

    let closed = 0;
    const closings = [locks.close(), locks.close()].map((closing) => closing.then(() => closed++));
    await nextIteration();
    assert.equal(closed, 0);

    letGo();
    await Promise.race(closings);
    await nextIteration();
    assert.equal(closed, 2);

    assert.equal(await server.info("held"), null);
    await release;
  });
});

describe("closing the client", { concurrency: true }, () => {
  test("closes the connections of sessions and of waits", async (t) => {
    const { server, client, locks } = await setUp(t);
    const connections = watchConnections(client);

    const session = await locks.acquire("session", { session: true });
    const wait = assert.rejects(locks.acquire("busy"), /closed/);
    await server.until("busy", (info) => info?.waiters === 1);
    const inUse = connections.filter(isOpen);
    assert.equal(inUse.length, 2);

    await disconnect(client);

    assert.equal(inUse.filter(isOpen).length, 0);
    assert.ok(session.signal.aborted);
    await wait;
    await server.until("session", (info) => info === null);
  });

  test("closes the connection that has renewed a lease while the client was blocked", async (t) => {
    const { server } = await setUp(t);
    const sentinel = await run(`sentinel monitor primary 127.0.0.1 ${server.port} 1`);
    t.after(() => sentinel.stop());

    const client = quiet(new Redis({ name: "primary", sentinels: [{ host: "127.0.0.1", port: sentinel.port }] }));
    t.after(() => client.disconnect());
    await new Locks(client, DEFAULTS).acquire("held", { ttl: 9000 });

    const connections = watchConnections(client);
    client.blpop("empty", 0).catch(() => {});
    await eventually(async () => (await server.calls(/^lock.renew/i)) > 0);

    // The connection that has asked the Sentinel is closed already.
    const stillOpen = connections.filter(isOpen).map(({ options }) => options.port);
    assert.deepEqual(stillOpen, [server.port]);

    await disconnect(client);
    assert.equal(connections.filter(isOpen).length, 0);
  });

  test("while it reconnects closes the mailbox that still has its requests", async (t) => {
    const { server, relay, client, locks } = await setUp(t, { retryStrategy: () => LONG });
    const wait = assert.rejects(locks.acquire("busy"));
    await server.until("busy", (info) => info?.waiters === 1);

    relay.sockets[0]!.destroy();
    await new Promise((resolve) => client.once("reconnecting", resolve));
    client.disconnect();

    await eventually(async () => relay.requests.includes("CLOSE"));
    await server.until("busy", (info) => info?.waiters === 0);
    await Promise.all([locks.close(), wait]);
  });
});
