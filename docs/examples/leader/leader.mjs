// One leader among many processes. Run `node leader.mjs redis://127.0.0.1:6379` in several terminals, and stop the one
// that leads. See "A leader" in docs/patterns.md.

import { setTimeout as pause } from "node:timers/promises";
import { Redis } from "ioredis";
import { LockLostError, Locks } from "redislock-client";

async function doOneStep(signal) {
  console.log("leading");
  await pause(200, undefined, { signal });
}

const locks = new Locks(new Redis(process.argv[2]));
console.log("waiting to lead");

while (true) {
  try {
    await locks.using("lock:leader", { wait: Infinity }, async (lock) => {
      while (!lock.signal.aborted) await doOneStep(lock.signal);
    });
  } catch (error) {
    // A step that uses lock.signal may throw an AbortError, whose cause is the loss.
    if (!(error instanceof LockLostError || error?.cause instanceof LockLostError)) throw error;
  }
}
