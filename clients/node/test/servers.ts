/** Real servers on loopback, each with the module and an ordinary connection for looking at it. */
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { Redis } from "ioredis";
import { nextPort } from "./ports.js";

const { REDISLOCK_SERVERS_DIR: folder, REDISLOCK_MODULE: module, REDISLOCK_SERVERS: only } = process.env;
if (!folder || !module)
  throw new Error("REDISLOCK_SERVERS_DIR and REDISLOCK_MODULE say where the servers and the module are");

export const program = `${folder}/${only?.split(",")[0] || "default"}/redis-server`;
/** LOCK.GUARD needs version 7. */
export const hasGuard = Number(/ v=(\d+)/.exec(execFileSync(program, ["--version"], { encoding: "utf8" }))![1]) >= 7;

// The servers end with the tests, also when those are ended.
process.once("SIGTERM", () => process.exit(1));

export class Server {
  constructor(
    readonly port: number,
    readonly process: ChildProcess,
    readonly admin: Redis,
  ) {}

  /** What LOCK.INFO says of a key, as an object; null when nobody holds or waits. */
  async info(key: string): Promise<{ mode: string; waiters: number; holders: Record<string, unknown>[] } | null> {
    const reply = (await this.admin.call("LOCK.INFO", key)) as unknown[] | null;
    return reply && (toObject(reply) as never);
  }

  /** Waits until `test` holds of a key. */
  async until(key: string, test: (info: Awaited<ReturnType<Server["info"]>>) => boolean): Promise<void> {
    await eventually(
      async () => test(await this.info(key)),
      () => this.info(key),
    );
  }

  /** How often it has run commands whose names match. */
  async calls(name: RegExp): Promise<number> {
    const stats = [...(await this.admin.info("commandstats")).matchAll(/^cmdstat_(\S+?):calls=(\d+)/gm)];
    return stats.filter(([, command]) => name.test(command!)).reduce((sum, [, , calls]) => sum + Number(calls), 0);
  }

  async connections(): Promise<number> {
    return Number(/connected_clients:(\d+)/.exec(await this.admin.info("clients"))![1]);
  }

  /** As a machine without power, it answers nothing. New connections hang once the kernel's accept queue is full. */
  async silence(): Promise<void> {
    this.process.kill("SIGSTOP");

    for (let isAccepted = true; isAccepted;) {
      const socket = connect(this.port, "127.0.0.1");
      isAccepted = await once(socket, "connect", { signal: AbortSignal.timeout(500) }).then(Boolean, () => false);
      socket.destroy();
    }
  }

  async stop(): Promise<void> {
    this.admin.disconnect();
    this.process.kill("SIGKILL");
    if (this.process.exitCode === null && this.process.signalCode === null) await once(this.process, "exit");
  }
}

function toObject(reply: unknown): unknown {
  if (!Array.isArray(reply)) return reply;
  if (typeof reply[0] !== "string") return reply.map(toObject);
  return Object.fromEntries(reply.flatMap((name, at) => (at % 2 ? [] : [[name, toObject(reply[at + 1])]])));
}

/** The bound is only there so that a test ends. */
export async function eventually(test: () => Promise<boolean>, describe: () => unknown = () => ""): Promise<void> {
  for (const end = Date.now() + 20_000; !(await test()); await sleep(5)) {
    if (Date.now() > end) throw new Error(`it never came true: ${test} ${JSON.stringify(await describe())}`);
  }
}

export const start = (...moduleSettings: string[]): Promise<Server> =>
  run('save ""', `loadmodule "${module}" ${moduleSettings.join(" ")}`);

/** A server with these lines as its configuration. */
export async function run(...lines: string[]): Promise<Server> {
  const port = await nextPort();
  const cwd = mkdtempSync("server-");
  writeFileSync(`${cwd}/conf`, [`port ${port}`, "bind 127.0.0.1", ...lines].join("\n"));
  const server = spawn(program, lines[0]?.startsWith("sentinel") ? ["conf", "--sentinel"] : ["conf"], { cwd });
  process.setMaxListeners(0).once("exit", () => server.kill("SIGKILL"));
  let log = "";
  const isReady = await new Promise((resolve) => {
    server.stderr.on("data", (text) => (log += text));
    server.stdout.on("data", (text) => /Ready to accept|\+monitor/.test((log += text)) && resolve(true));
    server.on("close", () => resolve(false));
  });
  if (isReady)
    return new Server(
      port,
      server,
      new Redis(port, "127.0.0.1").on("error", () => {}),
    );
  if (log.includes("Address already in use")) return run(...lines);
  throw new Error(`the server did not start:\n${log}`);
}

export const startMember = (): Promise<Server> =>
  run('save ""', "cluster-enabled yes", "repl-diskless-sync-delay 0", `loadmodule "${module}"`);

/** Three primaries that share the slots. */
export async function startCluster(): Promise<Server[]> {
  const nodes = await Promise.all([0, 1, 2].map(startMember));
  for (const [at, { admin }] of nodes.entries()) {
    await admin.call("CLUSTER", "SET-CONFIG-EPOCH", `${at + 1}`);
    const slots = Array.from({ length: 16384 }, (_, slot) => slot).filter(
      (slot) => Math.floor((slot * 3) / 16384) === at,
    );
    await admin.call("CLUSTER", "ADDSLOTS", ...slots.map(String));
    for (const { port } of nodes.slice(0, at)) await admin.call("CLUSTER", "MEET", "127.0.0.1", `${port}`);
  }
  for (const { admin } of nodes) {
    await eventually(async () => /cluster_state:ok.*known_nodes:3/s.test(String(await admin.call("CLUSTER", "INFO"))));
  }
  return nodes;
}

/** Makes a new member of a cluster the replica of `primary`, and waits until it has its data. */
export async function addReplica(primary: Server, { admin }: Server): Promise<void> {
  const id = `${await primary.admin.call("CLUSTER", "MYID")}`;

  await admin.call("CLUSTER", "MEET", "127.0.0.1", primary.port);
  await eventually(() => admin.call("CLUSTER", "REPLICATE", id).then(Boolean, () => false));
  await eventually(async () => /master_link_status:up/.test(await admin.info("replication")));

  // CLUSTER SLOTS leaves out a replica whose offset is 0.
  await primary.admin.call("FLUSHALL");
}
