/** What the event loop sends to the thread. */
import type { Directions } from "../drivers/driver.js";

/** What the thread is started with. */
export interface Start {
  /** The `SharedTime` of the loop's latest heartbeat. */
  heartbeat: SharedArrayBuffer;
  /** The milliseconds between two heartbeats of a loop that runs. */
  interval: number;
  /** A reading of `process.hrtime`, which all threads share. */
  hrtime: bigint;
  /** The loop's clock, read just after `hrtime`. */
  loopTime: number;
}

export type Message =
  /** The memory of a new cell. */
  | { type: "cell"; memory: SharedArrayBuffer }
  /** Notes may name this id from now on. */
  | { type: "directions"; id: number; directions: Directions }
  /** No note names this id any more. */
  | { type: "obsolete"; id: number }
  /** The CA certificates that the program trusts by default. */
  | { type: "certificates"; certificates: string[] };

/** Sends a message to the thread, if one runs. */
export type Send = (message: Message) => void;
