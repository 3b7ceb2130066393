import { type Request, refusalOf } from "./lease.js";
import type { Scope } from "./scope.js";
import { onAbort } from "./signals.js";
import { type Clock, LONGEST_TIMER, laterInSteps } from "./time.js";

/** A wait without a limit keeps the process alive with timers that begin at this many milliseconds. */
const KEEP_ALIVE_STEP = 10_000;

export interface Waiter<Entry> {
  readonly entry: Entry;
  /** For its scope. */
  index: number;
  admit(): void;
  stop(reason: unknown): void;
}

/** Requests that wait within this process, each until it is admitted, its `wait` is over or its signal aborts. */
export class Queue<Entry> {
  /** The oldest is first. */
  readonly waiters = new Set<Waiter<Entry>>();
  readonly #clock: Clock;
  readonly #advance: () => void;

  /** @param advance Admits those whose turn it is. It is called when a waiter has come or given up. */
  constructor(clock: Clock, advance: () => void) {
    this.#clock = clock;
    this.#advance = advance;
  }

  /**
   * Resolves when the request is admitted.
   * @param scope If it is given, closing it ends the wait.
   */
  wait(request: Request, entry: Entry, scope?: Scope): Promise<void> {
    const { signal, wait } = request.terms;

    return new Promise((resolve, reject) => {
      const waiter: Waiter<Entry> = {
        entry,
        index: 0,
        admit: () => {
          leave();
          resolve();
        },
        stop: (reason) => {
          if (!this.waiters.has(waiter)) return;
          leave();
          reject(reason);

          // Not at once: those behind it may be about to be stopped for the same reason.
          Promise.resolve().then(this.#advance);
        },
      };

      signal?.throwIfAborted();
      scope?.enter(waiter);

      // A test that runs all its timers must come to an end, and must not end a wait without a limit.
      const refuse = (): void => waiter.stop(refusalOf(request));
      const cancelTimeout =
        wait === Infinity
          ? laterInSteps(this.#clock, LONGEST_TIMER, () => {}, { step: KEEP_ALIVE_STEP, keepsProcessAlive: true })
          : this.#clock.later(wait, refuse, { keepsProcessAlive: true });
      const unwatch = signal && onAbort(signal, () => waiter.stop(signal.reason));

      const leave = (): void => {
        this.waiters.delete(waiter);
        scope?.leave(waiter);
        cancelTimeout();
        unwatch?.();
      };

      this.waiters.add(waiter);
      this.#advance();
      if (wait === 0 && this.waiters.has(waiter)) refuse();
    });
  }

  stopAll(reason: unknown): void {
    for (const waiter of this.waiters) waiter.stop(reason);
  }
}
