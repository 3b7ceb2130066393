/**
 * The thread's program, which `stand-in.ts` starts and explains. The build embeds it as text, together with the two
 * files that it imports. It can load no other file of the package.
 */
import { parentPort, workerData } from "node:worker_threads";
import type { Endpoint } from "../drivers/driver.js";
import { exchange, type Question } from "./exchange.js";
import { type Note, SharedTime, Slot } from "./shared-memory.js";

/** The memory of a new slot, or an endpoint's id. Without the endpoint, that id is no longer in use. */
export type Message = { slot: SharedArrayBuffer } | { id: number; endpoint?: Endpoint };

/** What the thread is started with. */
export interface Start {
  /** The `SharedTime` of the loop's latest heartbeat. */
  heartbeat: SharedArrayBuffer;
  /** The milliseconds between two heartbeats of a loop that runs. */
  interval: number;
}

/** The loop counts as blocked when so many heartbeats are missing. */
const MISSED_HEARTBEATS = 2;
/** As in the loop, a renewal is due after this part of the ttl. */
const DUE = 1 / 3;
/** The loop has this part of the ttl for a renewal that is due. It is also the pause after an attempt of the thread. */
const GRACE = 1 / 10;

/** The thread's copy of a note. */
interface Watched extends Note {
  slot: Slot;
  version: number;
  nextAttempt: number;
}

const start = workerData as Start;
const heartbeat = new SharedTime(start.heartbeat);
const slots = new Map<Slot, Watched | undefined>();
const endpoints = new Map<number, Endpoint>();
/** The endpoints that have a connection. Each gets one at a time, and a silent one delays no other. */
const busyEndpoints = new Set<number>();
let clockOffset = -Infinity;

/**
 * The loop's clock shows at least this time, so a lease that is counted from it never ends too late. That clock has its
 * own origin, and also counts a suspend. Each heartbeat proves that it has reached a time.
 */
function loopTime(): number {
  const reached = heartbeat.read();
  const ownTime = performance.now();

  clockOffset = Math.max(clockOffset, reached - ownTime);
  return ownTime + clockOffset;
}

function receive(message: Message): void {
  if ("slot" in message) slots.set(new Slot(message.slot), undefined);
  else if (message.endpoint) endpoints.set(message.id, message.endpoint);
  else endpoints.delete(message.id);
}

function look(): void {
  for (const slot of slots.keys()) {
    if (slot.isRetired) slots.delete(slot);
  }

  // A renewal is also late in an outage. A loop that runs handles that by itself, and can find a new primary.
  const time = loopTime();
  if (time - heartbeat.read() < MISSED_HEARTBEATS * start.interval) return;

  const due = readNotes().filter((lease) => isDue(lease, time));

  // A connection for an overdue lease also takes those that are merely due, so that they need none of their own.
  for (const { endpoint: id, renewedAt, ttl } of due) {
    const endpoint = endpoints.get(id);
    const isOverdue = time >= renewedAt + (DUE + GRACE) * ttl;
    if (!isOverdue || !endpoint || busyEndpoints.has(id)) continue;

    const leases = due.filter((lease) => lease.endpoint === id);
    busyEndpoints.add(id);
    renew(endpoint, leases, time).finally(() => busyEndpoints.delete(id));
  }
}

function readNotes(): Watched[] {
  for (const [slot, known] of slots) {
    const { version } = slot;
    if (version === known?.version) continue;

    const note = slot.read(version);
    slots.set(slot, note && { ...note, slot, version, nextAttempt: 0 });
  }

  return [...slots.values()].filter((lease) => lease !== undefined);
}

function isDue({ renewedAt, ttl, holdEnd, nextAttempt }: Watched, time: number): boolean {
  const isOver = time >= Math.min(renewedAt + ttl, holdEnd);
  return !isOver && time >= Math.max(renewedAt + DUE * ttl, nextAttempt);
}

async function renew(endpoint: Endpoint, leases: Watched[], time: number): Promise<void> {
  for (const lease of leases) lease.nextAttempt = time + GRACE * lease.ttl;

  // With the setting `replicas`, each renewal takes a round trip to them. So the most urgent goes first.
  leases.sort((a, b) => a.renewedAt + a.ttl - (b.renewedAt + b.ttl));
  const questions = leases.flatMap((lease) => renewalOf(lease, time));

  try {
    await exchange(endpoint, questions);
  } catch {
    // A later look tries again. If none succeeds, the loop reports the loss.
  }
}

/** The lease counts as renewed when each of its keys has replied with the lease's own token. */
function renewalOf(lease: Watched, askedAt: number): Question[] {
  let missing = lease.keys.length;

  function onReply(line: string): void {
    if (line !== `:${lease.fence}` || --missing > 0) return;

    lease.renewedAt = askedAt;
    lease.slot.reportRenewal(lease.version, askedAt);
  }

  return lease.keys.map((key) => ({ command: ["LOCK.RENEW", key, lease.owner, `${lease.ttl}`, "GT"], onReply }));
}

parentPort!.on("message", receive);
// The sooner the first heartbeat is read, the less `loopTime` lags.
loopTime();
setInterval(look, start.interval);
