/** Servers with the setting `replicas`. */
import type { TestContext } from "node:test";
import { Relay } from "./relay.js";
import { addReplica, eventually, run, type Server } from "./servers.js";

const SETTINGS = [
  'save ""',
  "repl-diskless-sync-delay 0",
  `loadmodule "${process.env.REDISLOCK_MODULE}" replicas 1 max-ttl 600000 quarantine-time 600000`,
];

export interface Group {
  primary: Server;
  replica: Server;
  /** Its `delay` is the distance of the replica. */
  link: Relay;
  /** Replaces the replica, which begins a quarantine of ten minutes. */
  quarantine(): Promise<void>;
}

/** A primary whose replica is `distance` milliseconds away. */
export async function startGroup(t: TestContext, distance = 0): Promise<Group> {
  const primary = await run(...SETTINGS);
  const link = await Relay.to(primary.port);
  const startReplica = () => run(...SETTINGS, `replicaof 127.0.0.1 ${link.port}`);

  const group: Group = {
    primary,
    replica: await startReplica(),
    link,
    async quarantine() {
      await group.replica.stop();
      group.replica = await startReplica();
      await eventually(async () => /lock_quarantine:[1-9]/.test(await primary.admin.info("everything")));
    },
  };
  t.after(() => Promise.all([primary.stop(), group.replica.stop()]));

  await endFirstQuarantine(primary);
  link.delay = distance;
  return group;
}

/** A primary with `replicas 2`, and its replicas. */
export interface Trio {
  primary: Server;
  successor: Server;
  third: Server;
  /** Outside a cluster, the successor replicates through it. */
  link: Relay;
}

/** In a cluster, the three are its only shard. */
export async function startTrio(t: TestContext, { isCluster = false } = {}): Promise<Trio> {
  const module = `loadmodule "${process.env.REDISLOCK_MODULE}" replicas 2 quarantine-time 30000`;
  const settings = ['save ""', "repl-diskless-sync-delay 0", `cluster-enabled ${isCluster ? "yes" : "no"}`, module];
  const [primary, successor, third] = await Promise.all([run(...settings), run(...settings), run(...settings)]);
  t.after(() => Promise.all([primary, successor, third].map((server) => server.stop())));

  const link = await Relay.to(primary.port);
  if (isCluster) {
    await formShard(primary, [successor, third]);
  } else {
    await successor.admin.replicaof("127.0.0.1", link.port);
    await third.admin.replicaof("127.0.0.1", primary.port);
  }

  await eventually(async () => (await primary.admin.info("replication")).match(/state=online/g)?.length === 2);
  await endFirstQuarantine(primary);
  return { primary, successor, third, link };
}

/** Makes the successor the primary of the third server, as Sentinel would. */
export async function promote({ successor, third }: Trio): Promise<void> {
  await successor.admin.replicaof("NO", "ONE");
  await third.admin.replicaof("127.0.0.1", successor.port);
}

async function formShard(primary: Server, replicas: Server[]): Promise<void> {
  await primary.admin.call("CLUSTER", "ADDSLOTS", ...Array.from({ length: 16384 }, (_, slot) => slot));
  await Promise.all(replicas.map((replica) => addReplica(primary, replica)));

  // A client learns of the replicas from this reply.
  for (const { admin } of [primary, ...replicas]) {
    await eventually(async () => {
      const slots = `${await admin.call("CLUSTER", "SLOTS")}`;
      const isUp = `${await admin.call("CLUSTER", "INFO")}`.includes("cluster_state:ok");
      return isUp && replicas.every(({ port }) => slots.includes(`,${port},`));
    });
  }
}

/** That is possible as soon as a majority follows the primary. */
async function endFirstQuarantine({ admin }: Server): Promise<void> {
  await eventually(() => admin.call("LOCK.QUARANTINE", "END").then(Boolean, () => false));
}
