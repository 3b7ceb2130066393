/** Nested calls. They use the lease of the outermost lock, so the server hears nothing of them. */
import type { Arg } from "./drivers/driver.js";
import { LockLostError, wrongType } from "./errors.js";
import { bytesOf } from "./keys.js";
import type { Request } from "./lease.js";
import type { Lock } from "./lock.js";
import type { Terms } from "./options.js";
import type { Store } from "./store.js";
import { Turns } from "./turns.js";

/** Resolves with a lock inside `outer`, when it is the turn of `request`. */
export async function reenter(outer: Lock, request: Request, store: Store): Promise<Lock> {
  if (typeof outer?.innerTurns !== "function") throw wrongType("reenter", "a lock from acquire() or using()", outer);

  const turns = outer.innerTurns();
  const { name, request: held } = turns.lease;
  if (!store.owns(turns.lease)) throw new TypeError(`reenter: the lock of ${name} was taken with another client`);

  const heldKeys = new Set(held.keys.map(bytesOf));
  const missing = request.keys.find((key) => !heldKeys.has(bytesOf(key)));
  if (missing !== undefined) throw new TypeError(`reenter: the lock of ${name} does not hold ${missing}`);

  if (!covers(held.terms, request.terms)) {
    throw new TypeError(`reenter: ${name} is shared, so the call can't be exclusive, lower the limit or add permits`);
  }

  await turns.take(request);
  return new InnerLock(outer, turns) as Members as Lock;
}

/** Whether a lock with the terms `held` keeps out everybody that `wanted` would. */
function covers(held: Terms, wanted: Terms): boolean {
  if (!held.shared && !held.limit) return true;
  if (!wanted.limit) return wanted.shared;

  return (held.limit ?? Infinity) <= wanted.limit && (held.permits ?? 1) >= (wanted.permits ?? 1);
}

type Members = Pick<Lock, Exclude<keyof Lock & string, "begin"> | typeof Symbol.asyncDispose>;

/** One turn under an outer lock. Calls that re-enter this lock take turns of their own. */
class InnerLock implements Members {
  readonly fence: number;
  readonly signal: AbortSignal;
  readonly #outer: Lock;
  readonly #outerTurns: Turns;
  readonly #turns: Turns;
  #released?: Promise<void>;

  constructor(outer: Lock, outerTurns: Turns) {
    this.fence = outer.fence;
    this.signal = outer.signal;
    this.#outer = outer;
    this.#outerTurns = outerTurns;
    this.#turns = new Turns(outerTurns.lease, outer.signal);
  }

  innerTurns(): Turns {
    return this.#turns;
  }

  async renew(...args: []): Promise<void> {
    this.#check();
    return this.#outer.renew(...args);
  }

  async guarded(command: string, ...args: (Arg | number)[]): Promise<unknown> {
    this.#check();
    return this.#outer.guarded(command, ...args);
  }

  async handOver(): Promise<string> {
    throw new TypeError("only the outermost lock can be handed over");
  }

  release(): Promise<void> {
    this.#released ??= this.#turns.close().then(() => {
      this.#outerTurns.pass();
      this.signal.throwIfAborted();
    });
    return this.#released;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }

  /** While the release waits for inner calls, they still work through this lock. */
  #check(): void {
    if (this.#released && !this.#turns.isTaken) throw new LockLostError(`${this.#turns.lease.name} has been released`);
  }
}
