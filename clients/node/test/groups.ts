/** Servers with the setting `replicas`. */
import type { TestContext } from "node:test";
import { Relay } from "./relay.js";
import { eventually, run, type Server } from "./servers.js";

const SETTINGS = [
  'save ""',
  "repl-diskless-sync-delay 0",
  `loadmodule "${process.env.REDISLOCK_MODULE}" replicas 1 max-ttl 600000`,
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

  await eventually(() => primary.admin.call("LOCK.QUARANTINE", "END").then(Boolean, () => false));
  link.delay = distance;
  return group;
}
