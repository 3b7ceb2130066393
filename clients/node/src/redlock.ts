/**
 * The interface of node-redlock 5, for one server or cluster: a program changes its import line only.
 * @module
 */
import { EventEmitter } from "node:events";
import { Acquisition } from "./acquisition.js";
import type { Client } from "./clients.js";
import { LockNotGrantedError, wrongType } from "./errors.js";
import { Link } from "./link.js";
import { Lock as Held } from "./lock.js";
import { checkNames, DEFAULTS, number, termsOf } from "./options.js";
import { newOwner } from "./origin.js";
import { askingFor } from "./signals.js";
import { now, validity } from "./time.js";

const SETTINGS = {
  retryCount: 10,
  retryDelay: 200,
  retryJitter: 100,
  driftFactor: 0.01,
  automaticExtensionThreshold: 500,
};

/** A request waits in line for `retryCount` times `retryDelay`, with -1 without limit. The rest has no effect. */
export type Settings = typeof SETTINGS;
export type RedlockAbortSignal = AbortSignal & { error?: Error };
/** `attempts` is always empty: nobody polls or votes. */
export type ExecutionResult = { attempts: readonly never[] };
type Routine<T> = (signal: RedlockAbortSignal) => Promise<T> | T;

/** Somebody else holds a resource. It comes with the event `error`, and as the cause of an {@link ExecutionError}. */
export class ResourceLockedError extends Error {
  override readonly name = "ResourceLockedError";
}

/** A lock was not granted, extended or released. `cause` says why. */
export class ExecutionError extends Error {
  override readonly name = "ExecutionError";
  constructor(
    message: string,
    readonly attempts: readonly never[] = [],
  ) {
    super(message);
  }
}

/** Plain data, so another process can build it again. `value` is the owner, `expiration` a time of `Date.now()`. */
export class Lock {
  constructor(
    readonly redlock: Redlock,
    readonly resources: string[],
    readonly value: string,
    readonly attempts: readonly never[],
    public expiration: number,
  ) {}

  release(): Promise<ExecutionResult> {
    return this.redlock.release(this);
  }

  extend(duration: number): Promise<Lock> {
    return this.redlock.extend(this, duration);
  }
}

export default class Redlock extends EventEmitter {
  readonly clients: Set<Client>;
  readonly settings: Settings;
  readonly #link: Link;
  /** The requests behind the resources of a lock. Only they know whether a copy of them may still reach the server. */
  readonly #granted = new WeakMap<string[], Acquisition[]>();

  constructor(clients: Iterable<Client>, settings?: Partial<Settings>) {
    super();
    this.clients = new Set(clients?.[Symbol.iterator] ? clients : []);
    if (this.clients.size !== 1) throw new TypeError("write new Redlock([client]): it locks in one server or cluster");
    this.#link = Link.of([...this.clients][0]!);
    this.settings = settingsOf(SETTINGS, settings);
  }

  /** Takes all resources for `duration` milliseconds, or none. The lock is not renewed. */
  async acquire(resources: string[], duration: number, settings?: Partial<Settings>): Promise<Lock> {
    const requests = this.#requests(resources, duration, settings);
    const last = requests.at(-1)!;
    last.terms.renew = false;
    // The others are renewed during the wait for it. `handOver` ends their renewals, and gives them the full duration.
    await this.#take(requests, (earlier) => earlier.handOver());
    const lock = new Lock(this, [...resources], last.owner, [], expiration(last.asked, duration));
    this.#granted.set(lock.resources, requests);
    return lock;
  }

  /** Lets the lock run for `duration` milliseconds from now, and returns the object that replaces it. */
  async extend(lock: Lock, duration: number, settings?: Partial<Settings>): Promise<Lock> {
    const requests = this.#requests(lock?.resources, duration, settings, lock?.value);
    if (lock.expiration < Date.now()) throw new ExecutionError(`the lock of ${lock.resources} has expired`);
    const end = expiration(now(), duration);
    // A shorter duration may count in the server even if its reply is lost.
    lock.expiration = Math.min(lock.expiration, end);
    await Promise.all(requests.map((request) => request.takeOver())).catch(this.#fail);
    lock.expiration = 0;
    return new Lock(this, lock.resources, lock.value, [], end);
  }

  async release(lock: Lock, settings?: Partial<Settings>): Promise<ExecutionResult> {
    const requests =
      this.#granted.get(lock?.resources) ?? this.#requests(lock?.resources, DEFAULTS.ttl, settings, lock?.value);
    lock.expiration = 0;
    await releaseAll(requests).catch(this.#fail);
    return { attempts: [] };
  }

  /** Runs `routine` under a lock that is renewed. Its signal aborts when any of the resources is lost. */
  using<T>(resources: string[], duration: number, routine: Routine<T>): Promise<T>;
  using<T>(resources: string[], duration: number, settings: Partial<Settings>, routine: Routine<T>): Promise<T>;
  async using<T>(resources: string[], duration: number, ...rest: unknown[]): Promise<T> {
    const routine = rest.pop() as Routine<T>;
    if (typeof routine !== "function") throw wrongType("the last argument", "a function", routine);
    const requests = this.#requests(resources, duration, rest[0] as Settings);
    const held = await this.#take(requests, (earlier) => earlier.signal.throwIfAborted());
    let result: T;
    try {
      result = await routine(signalOf(held));
    } catch (error) {
      await releaseAll(held).catch(() => {});
      throw error;
    }
    await releaseAll(held).catch(this.#fail);
    return result;
  }

  /** Closes the client. */
  async quit(): Promise<void> {
    for (const client of this.clients) await (client as Client & { quit(): unknown }).quit();
  }

  /** Sorted, so that two callers never wait for each other. */
  #requests(resources: string[], ttl: number, settings?: Partial<Settings>, owner = newOwner()): Acquisition[] {
    if (!Array.isArray(resources) || !resources.length) throw wrongType("resources", "an array of keys", resources);
    if (typeof ttl !== "number") throw wrongType("duration", "a number of milliseconds", ttl);
    const { retryCount, retryDelay } = settingsOf(this.settings, settings);
    const wait = retryCount === -1 ? Infinity : Math.max(retryCount, 0) * Math.max(retryDelay, 1);
    const terms = termsOf({ ttl, wait, maxHold: Infinity });
    // node-redlock takes numbers, too, and people lock by the ids of their rows.
    const keys = new Set(resources.map((key) => (typeof key === "number" ? `${key}` : key)));
    return [...keys].sort().map((key) => new Acquisition(this.#link, this.#link.prefixed(key), { ...terms }, owner));
  }

  /** Takes one resource after the other. The earlier ones are renewed meanwhile, and confirmed in the end. */
  async #take(requests: Acquisition[], confirm: (earlier: Held) => unknown): Promise<Held[]> {
    const held: Held[] = [];
    try {
      for (const request of requests) held.push(new Held(request).begin(await request.grant()));
      await Promise.all(held.slice(0, -1).map(confirm));
      return held;
    } catch (error) {
      // A lock that `confirm` has handed over is released by its request only.
      await Promise.allSettled([...held, ...requests.slice(0, held.length)].map((lock) => lock.release()));
      return this.#fail(error as Error);
    }
  }

  readonly #fail = (error: Error): never => {
    const cause = error instanceof LockNotGrantedError && !error.cause ? new ResourceLockedError(error.message) : error;
    if (this.listenerCount("error") > 0) this.emit("error", cause);
    throw Object.assign(new ExecutionError(error.message), { cause });
  };
}

function settingsOf(base: Settings, settings: Partial<Settings> = {}): Settings {
  checkNames(settings, Object.keys(SETTINGS));
  const given = Object.entries(settings).filter(([, value]) => value !== undefined);
  for (const [name, value] of given) number(name, value, !Number.isNaN(value), "a number");
  return { ...base, ...Object.fromEntries(given) };
}

const expiration = (asked: number, ttl: number): number => Math.floor(Date.now() + asked + validity(ttl) - now());

const releaseAll = (locks: (Held | Acquisition)[]): Promise<unknown> =>
  Promise.all(locks.map((lock) => lock.release()));

function signalOf(held: Held[]): RedlockAbortSignal {
  const any = new AbortController();
  for (const { signal } of held) signal.addEventListener("abort", () => any.abort(signal.reason));
  const loss = (): Error | undefined => held.find(({ signal }) => signal.aborted)?.signal.reason;
  return Object.defineProperty(askingFor(loss, any.signal), "error", { get: loss });
}
