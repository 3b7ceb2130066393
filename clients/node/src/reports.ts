/** Tells the program what happens: warnings for its log, and events for its metrics. */

/** Where warnings go. `console`, pino and winston all fit. */
export interface Logger {
  warn(message: string): unknown;
}

/** Something that happened to a lock. Times are milliseconds. */
export interface LockEvent {
  /**
   * A request ends as `granted`, `refused` or `failed`, unless the program cancels it. A grant ends as `released`,
   * `expired` (a lease without renewal has reached its end) or `lost`, in the process that has it last.
   */
  type: "granted" | "refused" | "failed" | "released" | "expired" | "lost";
  /** Why the request has `failed`. */
  error?: unknown;
  /** The keys of the lock, with the client's key prefix. */
  keys: readonly (string | Buffer)[];
  /** The time from the call to the end of the request. */
  waited: number;
  /** The time since the grant; 0 for `granted`, `refused` and `failed`. */
  held: number;
}

/** The options that say where reports go. */
export interface Reporting {
  /** Gets a warning for a lost lock, a failing renewal, and a server that can't grant locks. Default: `console`. */
  logger?: Logger;
  /** Is called for the outcome of each request and each grant. Its result and its errors are ignored. */
  onEvent?: (event: LockEvent) => unknown;
}

export function warn({ logger = console }: Reporting, message: string): void {
  // A key may contain a line break, which must not begin a new entry in the log.
  const line = message.replace(
    /\p{Cc}/gu,
    (character) => `\\x${character.charCodeAt(0).toString(16).padStart(2, "0")}`,
  );
  callSafely(() => logger.warn(`redislock: ${line}`));
}

export function emit({ onEvent }: Reporting, event: LockEvent): void {
  if (onEvent) callSafely(() => onEvent(event));
}

/** Runs the program's code after the current step, where neither its errors nor its promise can hold up a lock. */
function callSafely(callback: () => unknown): void {
  Promise.resolve()
    .then(callback)
    .catch(() => {});
}
