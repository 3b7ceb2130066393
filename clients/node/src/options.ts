import { wrongType } from "./errors.js";
import type { Reporting } from "./reports.js";

/** How a lock is asked for. All times are whole milliseconds. */
export interface LockOptions extends Reporting {
  /** The lease: how long the lock outlives a holder that died. From 3. Default: 30,000. */
  ttl?: number;
  /** How long to wait for the lock: 0 tries once, `Infinity` waits without limit. Default: 10,000. */
  wait?: number;
  /** Ends the wait, and leaves neither a lock nor a queued request behind. A lock that is held stays. */
  signal?: AbortSignal;
  /** A read lock: shared holders exclude only exclusive ones. Default: false. */
  shared?: boolean;
  /** A semaphore: shared by so many holders at most. Use one number everywhere: the smallest of all holders counts. */
  limit?: number;
  /** The lock also ends with the process's connection: the next waiter need not wait for the ttl. Default: false. */
  session?: boolean;
  /** Renews the lease in the background, at a third of its ttl. Default: true. */
  renew?: boolean;
  /** The longest that the lock is held, for holders that hang. Default: 86,400,000, a day. */
  maxHold?: number;
  /** Text of up to 256 bytes that says who holds the lock or why. It becomes part of the owner, and `holders` shows it. */
  label?: string;
}

/** The options of a request, with their defaults. */
export type Terms = LockOptions & typeof DEFAULTS;

export const DEFAULTS = { ttl: 30_000, wait: 10_000, shared: false, session: false, renew: true, maxHold: 86_400_000 };
const NAMES = [...Object.keys(DEFAULTS), "limit", "label", "signal", "logger", "onEvent"];
/** In bytes of UTF-8. The server takes owners of up to 512 bytes. */
const LONGEST_LABEL = 256;

/** Checks `options`, and puts them over `base`. An option that is undefined is not given. */
export function termsOf(options?: LockOptions, base: Terms = DEFAULTS): Terms {
  if (!options && options !== null) return base; // also `isUrgent && { wait: 0 }`
  checkNames(options, NAMES);
  const { ttl = base.ttl, wait = base.wait, maxHold = base.maxHold, limit = base.limit } = options;
  const { shared = base.shared, session = base.session, renew = base.renew, signal = base.signal } = options;
  if (signal && signal.aborted === undefined) throw wrongType("signal", "an AbortSignal", signal);
  const { logger = base.logger, onEvent = base.onEvent } = options;
  checkReporting(options);
  const permits = limit && (Number(`${limit}`) || limit);
  return {
    // The drift allowance leaves nothing of a shorter lease.
    ttl: number("ttl", ttl, isWhole(ttl, 3), "a whole number of milliseconds, from 3"),
    wait: Number(wait) === 0 ? 0 : number("wait", wait, wait > 0, "a number of milliseconds, from 0, or Infinity"),
    maxHold: number("maxHold", maxHold, maxHold > 0, "a number of milliseconds, more than 0"),
    limit: permits === undefined ? permits : number("limit", permits, isWhole(permits, 1), "a whole number, from 1"),
    shared: flag("shared", shared),
    session: flag("session", session),
    renew: flag("renew", renew),
    label: options.label === undefined ? base.label : label(options.label),
    signal: signal || undefined,
    logger,
    onEvent,
  };
}

export function checkReporting({ logger, onEvent }: Reporting): void {
  if (logger !== undefined && typeof logger?.warn !== "function") {
    throw wrongType("logger", "an object with a method warn, such as console", logger);
  }
  if (onEvent !== undefined && typeof onEvent !== "function") throw wrongType("onEvent", "a function", onEvent);
}

export function checkNames(options: object, names: string[]): void {
  if (typeof options !== "object" || !options || "aborted" in options) {
    throw wrongType("options", `an object with some of { ${names.join(", ")} }`, options);
  }
  for (const name of Object.keys(options)) {
    if (names.includes(name) || options[name as never] === undefined) continue;
    throw new TypeError(`unknown option ${name}: the options are ${names.join(", ")}`);
  }
}

const isWhole = (value: number, least: number): boolean => Number.isInteger(value) && value >= least;

export function number(name: string, value: unknown, fits: boolean, right: string): number {
  if (typeof value !== "number") throw wrongType(name, right, value);
  if (!fits) throw new RangeError(`${name} must be ${right}, not ${value}`);
  return value;
}

function label(value: unknown): string {
  // Half of a surrogate pair has no UTF-8 form.
  if (typeof value !== "string" || /\p{Surrogate}/u.test(value)) throw wrongType("label", "well-formed text", value);

  const bytes = Buffer.byteLength(value);
  if (bytes > LONGEST_LABEL) throw new RangeError(`label must have at most ${LONGEST_LABEL} bytes, not ${bytes}`);
  return value;
}

/** JavaScript takes the text "false" for true, so it is an error. */
function flag(name: string, value: unknown): boolean {
  if (typeof value === "string" && /^(false|0|no|off)$/i.test(value)) throw wrongType(name, "true or false", value);
  return Boolean(value);
}
