import { setMaxListeners } from "node:events";
import { wrongType } from "./errors.js";

/** How a lock is asked for. All times are whole milliseconds. */
export interface LockOptions {
  /** The lease: how long the lock outlives a holder that died. From 3. Default: 30,000. */
  ttl?: number;
  /** How long to wait for the lock: 0 tries once, `Infinity` waits without limit. Default: 10,000. */
  wait?: number;
  /** Ends the wait, and leaves neither a lock nor a place in the line behind. A lock that is held stays. */
  signal?: AbortSignal;
  /** Stands together with other shared holders; an exclusive one stands alone. Default: false. */
  shared?: boolean;
  /** A semaphore: shared by so many holders at most. Use one number everywhere: the smallest of all holders counts. */
  limit?: number;
  /** The lock also ends with the process's connection: the next in line need not wait for the ttl. Default: false. */
  session?: boolean;
  /** Renews the lease in the background, at a third of its ttl. Default: true. */
  renew?: boolean;
  /** The longest that the lock is held, for holders that hang. Default: 86,400,000, a day. */
  maxHold?: number;
}

/** The options of a request, with their defaults. */
export type Terms = LockOptions & typeof DEFAULTS;

export const DEFAULTS = { ttl: 30_000, wait: 10_000, shared: false, session: false, renew: true, maxHold: 86_400_000 };

/** The type of an option, what it must be in words, its range, and how a value of another type is read. */
export type Rule = [string, string, ((value: number & AbortSignal) => boolean)?, ((value: unknown) => unknown)?];

// JavaScript takes the text "false" for true, so it stays an error.
const flagOf = (on: unknown): unknown => (on && /^(false|0|no|off)$/i.test(`${on}`) ? on : Boolean(on));
const FLAG: Rule = ["boolean", "true or false", undefined, flagOf];

const RULES: Record<keyof LockOptions, Rule> = {
  // The drift allowance leaves nothing of a shorter lease.
  ttl: ["number", "a whole number of milliseconds, from 3", (ms) => Number.isInteger(ms) && ms >= 3],
  wait: [
    "number",
    "a number of milliseconds, from 0, or Infinity",
    (ms) => ms >= 0,
    (ms) => (Number(ms) === 0 ? 0 : ms),
  ],
  signal: ["object", "an AbortSignal", (signal) => signal === null || "aborted" in signal, (signal) => signal || null],
  shared: FLAG,
  limit: ["number", "a whole number, from 1", (n) => Number.isInteger(n) && n >= 1, (n) => Number(`${n}`) || n],
  session: FLAG,
  renew: FLAG,
  maxHold: ["number", "a number of milliseconds, more than 0", (ms) => ms > 0],
};

/** Checks `options`, and puts them over `defaults`. An option that is undefined is not given. */
export function checked<T extends object>(rules: Record<string, Rule>, defaults: T, options?: Partial<T>): T {
  if (!options && options !== null) return defaults; // also `isUrgent && { wait: 0 }`
  const names = (): string => Object.keys(rules).join(", ");
  if (typeof options !== "object" || !options || "aborted" in options) {
    throw wrongType("options", `an object with some of { ${names()} }`, options);
  }
  const all = { ...defaults };
  for (const name of Object.keys(options) as (keyof T & string)[]) {
    let value = options[name] as never;
    if (value === undefined) continue;
    if (!Object.hasOwn(rules, name)) throw new TypeError(`unknown option ${name}: the options are ${names()}`);
    const [type, right, fits, read] = rules[name]!;
    if (read && typeof value !== type) value = read(value) as never;
    if (typeof value !== type || fits?.(value) === false) {
      const error = wrongType(name, right, value);
      throw type === "number" && typeof value === type ? new RangeError(error.message) : error;
    }
    all[name] = value;
  }
  return all;
}

export function termsOf(defaults: LockOptions, options?: LockOptions): Terms {
  const terms = checked<Terms>(RULES, checked(RULES, DEFAULTS, defaults), options);
  // One signal may end many waits: that is no leak that Node.js should warn of.
  if (terms.signal) setMaxListeners(0, terms.signal);
  return terms;
}
