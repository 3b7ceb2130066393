// Works until SIGTERM, and then releases its lock. Run `node sigterm.mjs redis://127.0.0.1:6379`.
// See "Is my lock released on SIGTERM?" in docs/patterns.md.

import { setTimeout as pause } from "node:timers/promises";
import { Redis } from "ioredis";
import { Locks } from "redislock-client";

async function doOneStep() {
  console.log("working");
  await pause(50);
}

const redis = new Redis(process.argv[2]);
const locks = new Locks(redis);

// Don't call process.exit() in the handler, because that leaves the lock held. Use process.on, because with
// process.once a second signal ends the process.
//
// PM2 stops a process with SIGINT, and by default sends SIGKILL after only 1.6 seconds. So raise its kill_timeout
// above your longest step.
let isStopping = false;
for (const signal of ["SIGTERM", "SIGINT"]) {
  process.on(signal, () => (isStopping = true));
}

await locks.using("lock:report", {}, async (lock) => {
  while (!isStopping && !lock.signal.aborted) await doOneStep();
});
await redis.quit();
