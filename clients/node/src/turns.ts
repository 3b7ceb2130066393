import { LockLostError } from "./errors.js";
import type { Lease, Request } from "./lease.js";
import { Queue } from "./queue.js";
import { onAbort } from "./signals.js";

/** Lets the calls that re-enter one lock run one at a time, in their order. */
export class Turns {
  /** Whether a call has its turn. Only then do others wait. */
  isTaken = false;
  readonly #queue: Queue<void>;
  readonly #loss: AbortSignal;
  #drained?: PromiseWithResolvers<void>;

  /** @param loss Aborts when the lease is lost. */
  constructor(
    readonly lease: Lease,
    loss: AbortSignal,
  ) {
    this.#queue = new Queue(lease.clock, () => this.#advance());
    this.#loss = loss;
  }

  /** Resolves when it is the turn of `request`. The caller must then call `pass`. */
  async take(request: Request): Promise<void> {
    if (this.#drained) throw new LockLostError(`${this.lease.name} can't be re-entered: its release has begun`);
    this.#loss.throwIfAborted();

    // Closing the locks does not end this wait: the caller holds the lock, and would leave its work half done.
    const unwatch = onAbort(this.#loss, () => this.#queue.stopAll(this.#loss.reason));
    await this.#queue.wait(request).finally(unwatch);

    if (this.#loss.aborted) {
      this.pass();
      throw this.#loss.reason;
    }
  }

  pass(): void {
    this.isTaken = false;
    this.#advance();
  }

  /** Refuses further calls, and resolves when the earlier ones have ended. */
  close(): Promise<void> {
    this.#drained ??= Promise.withResolvers();
    this.#advance();
    return this.#drained.promise;
  }

  #advance(): void {
    if (this.isTaken) return;

    const [next] = this.#queue.waiters;
    this.isTaken = next !== undefined;

    if (next) next.admit();
    else this.#drained?.resolve();
  }
}
