import type { Arg } from "./clients.js";
import { LockLostError } from "./errors.js";
import { later, now } from "./time.js";

/** What may be relied on of a lease: less a hundredth and 2 ms, for clocks that run at different rates. */
export const validity = (ttl: number): number => ttl * 0.99 - 2;

/** A timer sends the event, and is late when the process was busy or stopped. So each look at `signal` asks anew. */
export function askingFor(loss: () => Error | undefined, signal: AbortSignal): AbortSignal {
  const throwIfAborted = (): void => {
    if (loss()) throw loss();
  };
  return Object.defineProperties(signal, {
    aborted: { get: () => loss() !== undefined },
    reason: { get: loss },
    throwIfAborted: { value: throwIfAborted },
  });
}

/** For how long a lock may be relied on, and the signal that says when no more. */
export class Lease {
  readonly #key: Arg;
  readonly #ttl: number;
  /** The end of the longest hold. */
  readonly #last: number;
  #until = 0;
  #controller?: AbortController;
  #alarm?: NodeJS.Timeout;
  #lost?: LockLostError;
  isOver = false;

  constructor(key: Arg, ttl: number, asked: number, maxHold: number) {
    this.#key = key;
    this.#ttl = ttl;
    this.#last = asked + maxHold;
    this.extend(asked);
  }

  /** Made on first use, with its timer: both are costly, and most holders never ask. */
  get signal(): AbortSignal {
    if (this.#controller) return this.#controller.signal;
    this.#controller = new AbortController();
    if (this.#lost) this.#controller.abort(this.#lost);
    this.#watch();
    return askingFor(() => this.loseIfLapsed(), this.#controller.signal);
  }

  /** Counts a lease from before it was asked for: when the server began it is not known. */
  extend(asked: number): void {
    this.#until = Math.min(this.#last, Math.max(this.#until, asked + validity(this.#ttl)));
  }

  lose(why: string): void {
    if (this.isOver) return;
    this.end();
    this.#lost = new LockLostError(`${this.#key} is lost: ${why}`);
    this.#controller?.abort(this.#lost);
  }

  /** From now on nothing is lost any more. */
  end(): void {
    this.isOver = true;
    clearTimeout(this.#alarm);
  }

  /** Asks the clock, and returns the loss if there is one. */
  loseIfLapsed(): LockLostError | undefined {
    if (!this.isOver && now() >= this.#until)
      this.lose(now() >= this.#last ? "maxHold is reached" : "it was not renewed in time");
    return this.#lost;
  }

  throwIfLost(): void {
    if (this.loseIfLapsed()) throw this.#lost;
  }

  #watch(): void {
    this.loseIfLapsed();
    if (!this.isOver) this.#alarm = later(this.#until - now(), () => this.#watch());
  }
}
