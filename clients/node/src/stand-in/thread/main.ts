/**
 * The thread's program, which `../stand-in.ts` explains. The build embeds it as text, together with all files that it
 * imports. So it should import little from outside this folder.
 */
import { parentPort, workerData } from "node:worker_threads";
import { ignore } from "../../drivers/driver.js";
import { within } from "../../time.js";
import type { Message, Start } from "../messages.js";
import { Cell } from "../shared-memory.js";
import { LoopClock } from "./loop-clock.js";
import { Router } from "./router.js";
import { trustByDefault } from "./sockets.js";
import { WatchedLease } from "./watched-lease.js";

/** The loop counts as blocked when so many heartbeats are missing. */
const MISSED_HEARTBEATS = 2;

const start = workerData as Start;
const clock = new LoopClock(start);
const cells = new Map<Cell, WatchedLease | undefined>();
/** By the id of their directions. */
const routers = new Map<number, Router>();

function receive(message: Message): void {
  switch (message.type) {
    case "cell":
      cells.set(new Cell(message.memory), undefined);
      break;
    case "directions": {
      const { server, group } = message.directions;
      if (server) routers.set(message.id, new Router(server, group));
      break;
    }
    case "obsolete":
      routers.delete(message.id);
      break;
    case "certificates":
      trustByDefault(message.certificates);
      break;
  }
}

function look(): void {
  for (const cell of cells.keys()) {
    if (cell.isRetired) cells.delete(cell);
  }

  // A renewal is also late in an outage. A loop that runs handles that by itself.
  const time = clock.earliest();
  if (time - clock.heartbeat < MISSED_HEARTBEATS * start.interval) return;

  const due = readNotes().filter((lease) => lease.isDue(time));

  // A connection for an overdue lease also takes those that are merely due, so that they need none of their own.
  for (const [id, leases] of Map.groupBy(due, ({ note }) => note.directionsId)) {
    const router = routers.get(id);
    if (router && leases.some((lease) => lease.isOverdue(time))) renewAll(router, leases, time);
  }
}

function readNotes(): WatchedLease[] {
  for (const [cell, known] of cells) {
    const { version } = cell;
    if (version === known?.source.version) continue;

    const note = cell.read(version);
    cells.set(cell, note && new WatchedLease(note, { cell, version }, clock));
  }

  return [...cells.values()].filter((lease) => lease !== undefined);
}

/** After a failure, a later look tries again. If none succeeds, the loop reports the loss. */
async function renewAll(router: Router, leases: WatchedLease[], time: number): Promise<void> {
  for (const lease of leases) lease.beginAttempt(time);

  // A former primary may still renew, so the survey comes first. But silent informants must not cost a short lease.
  const shortestPause = leases.reduce((shortest, lease) => Math.min(shortest, lease.pause), Infinity);
  await within(router.survey(), shortestPause / 2).catch(ignore);

  // With the setting `replicas`, each renewal takes a round trip to them. So the most urgent goes first.
  leases.sort((a, b) => a.deadline - b.deadline);
  for (const lease of leases) lease.renew(router).catch(ignore);
}

parentPort!.on("message", receive);
setInterval(look, start.interval);
