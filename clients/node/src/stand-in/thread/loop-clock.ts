import { now } from "../../time.js";
import type { Start } from "../messages.js";
import { SharedTime } from "../shared-memory.js";

/**
 * The event loop's clock, which all notes refer to. The thread can't read it: it has its own origin, and also counts a
 * suspend. So this gives two bounds, and the caller takes the one that errs on the safe side.
 */
export class LoopClock {
  readonly #heartbeat: SharedTime;
  /** The loop's clock is ahead of `performance.now()` by at least this much. */
  #leastOffset = -Infinity;
  /** The loop's clock is ahead of the thread's `now()` by at most this much. */
  readonly #mostOffset: number;

  constructor({ heartbeat, hrtime, loopTime }: Start) {
    this.#heartbeat = new SharedTime(heartbeat);

    const ownTime = now();
    const sinceStart = Number(process.hrtime.bigint() - hrtime) / 1e6;
    this.#mostOffset = loopTime + sinceStart - ownTime;

    // The sooner the first heartbeat is read, the less `earliest` lags.
    this.earliest();
  }

  /** The time of the loop's latest heartbeat. */
  get heartbeat(): number {
    return this.#heartbeat.read();
  }

  /** The clock shows at least this time, as a heartbeat has proved. A lease that is counted from it never ends too late. */
  earliest(): number {
    const reached = this.heartbeat;
    const ownTime = performance.now();

    this.#leastOffset = Math.max(this.#leastOffset, reached - ownTime);
    return ownTime + this.#leastOffset;
  }

  /** The clock shows at most this time, even after a suspend. A lease that ends later is still valid. */
  latest(): number {
    return Math.max(this.earliest(), now() + this.#mostOffset);
  }
}
