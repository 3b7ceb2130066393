/** node-redis keeps a client in its metrics and in a credentials provider until the client is destroyed. */
import assert from "node:assert/strict";
import { describe, type TestContext, test } from "node:test";
import { createClient } from "redis";
import { createClient as createClient5 } from "redis-5";
import { Locks } from "redislock-client";
import { quiet } from "./libraries.js";
import { eventually, type Server, start } from "./servers.js";

const KILLS = 20;

/** A streaming credentials provider that counts the clients that it keeps. */
class Provider {
  readonly type = "streaming-credentials-provider";
  password = "secret";
  subscribers = 0;

  async subscribe(): Promise<[{ username: string; password: string }, { dispose(): void }]> {
    this.subscribers++;
    return [{ username: "app", password: this.password }, { dispose: () => void this.subscribers-- }];
  }

  onReAuthenticationError(): void {}
}

interface Program {
  server: Server;
  provider: Provider;
  locks: Locks;
  warnings: string[];
  /** The ids of the connections that the package has opened, with their last commands. */
  privateConnections(): Promise<{ id: string; command: string }[]>;
}

async function programOf(t: TestContext, makeClient: typeof createClient): Promise<Program> {
  const server = await start();
  await server.admin.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all");

  const provider = new Provider();
  const client = quiet(makeClient({ url: `redis://127.0.0.1:${server.port}`, credentialsProvider: provider }));
  await client.connect();
  t.after(() => client.destroy());
  t.after(() => server.stop());

  const ownId = `${await client.clientId()}`;

  async function privateConnections(): ReturnType<Program["privateConnections"]> {
    const list = String(await server.admin.call("CLIENT", "LIST"));
    const lines = [...list.matchAll(/^id=(\d+) .* cmd=(\S+) .*user=app\b/gm)];

    return lines.map(([, id, command]) => ({ id: id!, command: command! })).filter(({ id }) => id !== ownId);
  }

  const warnings: string[] = [];
  const locks = new Locks(client, { logger: { warn: (line) => warnings.push(line) } });
  return { server, provider, locks, warnings, privateConnections };
}

/** Waits for a private connection whose last command matches, and kills it. */
async function kill({ server, privateConnections }: Program, lastCommand: RegExp): Promise<void> {
  await eventually(async () => {
    const victim = (await privateConnections()).find(({ command }) => lastCommand.test(command));
    return victim !== undefined && (await server.admin.call("CLIENT", "KILL", "ID", victim.id)) === 1;
  });
}

/** Waits until the provider keeps only the program's client and the connections that are open. */
function noDeadClientStays({ provider, privateConnections }: Program): Promise<void> {
  return eventually(
    async () => provider.subscribers === 1 + (await privateConnections()).length,
    () => `${provider.subscribers} subscribers`,
  );
}

const versions = { "node-redis": createClient, "node-redis 5.0.0": createClient5 as never };

for (const [name, makeClient] of Object.entries<typeof createClient>(versions)) {
  describe(`${name} keeps no dead private client`, { concurrency: true }, () => {
    test("after the connection of a waiter was killed", async (t) => {
      const program = await programOf(t, makeClient);
      const holder = await program.locks.acquire("busy");
      const waiter = program.locks.acquire("busy", { wait: Infinity });

      for (let kills = 0; kills < KILLS; kills++) await kill(program, /lock\.next/i);
      await holder.release();
      await (await waiter).release();

      await noDeadClientStays(program);
    });

    test("after the connection of a session was killed", async (t) => {
      const program = await programOf(t, makeClient);

      for (let kills = 0; kills < KILLS; kills++) {
        const lock = await program.locks.acquire(`bound:${kills}`, { session: true });
        await kill(program, /./);
        await eventually(async () => lock.signal.aborted);
      }

      await noDeadClientStays(program);
    });

    test("after a refused login", async (t) => {
      const program = await programOf(t, makeClient);
      program.provider.password = "wrong";

      const waiter = program.locks.acquire("refused", { session: true, wait: Infinity });
      await eventually(async () => program.warnings.some((line) => line.includes("WRONGPASS")));
      program.provider.password = "secret";
      await (await waiter).release();

      await noDeadClientStays(program);
    });

    test("and an unanswered command fails with the error of its connection", async (t) => {
      const program = await programOf(t, makeClient);
      const lock = await program.locks.acquire("guard");
      await program.server.admin.call("CLIENT", "PAUSE", "60000", "WRITE");

      const write = lock.guarded("SET", "value", "1");
      await Promise.all([
        assert.rejects(write, /Socket closed unexpectedly|ECONNRESET/),
        kill(program, /lock\.guard/i),
      ]);

      await noDeadClientStays(program);
    });
  });
}
