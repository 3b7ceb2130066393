import type { Arg } from "./drivers/driver.js";
import { LockLostError, LockNotGrantedError, LocksClosedError, messageOf, needsOneByOne } from "./errors.js";
import type { Terms } from "./options.js";
import { emit, type LockEvent, warn } from "./reports.js";
import type { Scope } from "./scope.js";
import type { Cancel, Clock } from "./time.js";

/** What a program asks for. */
export interface Request {
  readonly scope: Scope;
  /** One or more, each once, with the client's prefix. */
  readonly keys: readonly Arg[];
  readonly terms: Terms;
  /** The caller takes the keys one by one if the server won't take them together, so that error is no failure. */
  readonly hasFallback?: boolean;
}

function nameOf({ keys }: Request): string {
  return keys.length > 3 ? `${keys.slice(0, 3).join(", ")} and ${keys.length - 3} more` : keys.join(", ");
}

export function refusalOf(request: Request): LockNotGrantedError {
  return new LockNotGrantedError(`${nameOf(request)} was not granted within ${request.terms.wait} ms`);
}

/** The lock that relies on a lease. */
export interface Keeper {
  /** Whether it is released, handed over or lost. If its deadline has passed, this tells the holder. */
  isOver(): boolean;
  lose(why: string): void;
}

/** The new deadline after a renewal, or undefined if the owner does not hold the lock. */
export type Renewed = number | undefined;

/** Whether all was still held at its release. If the store has not answered yet, `pending` tells that later. */
export type Freed = boolean | { pending: Promise<boolean> };

/** What one owner has, or may have, in a store. This class keeps its times, and reports its outcomes. */
export abstract class Lease {
  abstract readonly clock: Clock;
  fence = 0;
  /** The lease lasts until then at least, on our clock. */
  deadline = 0;
  /** When `maxHold` is reached. */
  holdEnd = Infinity;
  /** When it was granted, and how long that took. */
  grantedAt = 0;
  waited = 0;
  /** Whether its end is reported. */
  hasEnded = false;
  #cancelExpiry?: Cancel;
  #hasWarnedOfLoss = false;

  constructor(
    readonly request: Request,
    readonly owner: string,
  ) {}

  /** From now on, `keeper` is told of a loss that no call brings to light. */
  abstract attach(keeper: Keeper): void;

  /** Sets the lease to its ttl. Nothing is sent once `isWanted` is false, and the deadline then stays. */
  abstract renew(isWanted: () => boolean): Promise<Renewed>;

  /** The same with a single attempt, which never shortens the lease. */
  abstract renewInBackground(isWanted: () => boolean): Promise<Renewed>;

  /** Runs a command, at most once, if the owner holds the lock. */
  abstract guard(command: Arg[]): Promise<unknown>;

  /** Releases all that the owner holds. */
  protected abstract free(): Promise<Freed>;

  /** Its name in messages. */
  get name(): string {
    return nameOf(this.request);
  }

  /**
   * Rejects with `lost`, or if the store says that nothing was held.
   * @param atDeadline How the grant ends if the release does not reach the store in time.
   */
  async release(lost?: LockLostError, atDeadline: "expired" | "lost" = "expired"): Promise<void> {
    const { terms } = this.request;
    this.#cancelExpiry?.();

    try {
      const freed = await this.free();

      if (freed === false) {
        lost ??= this.#lossBeforeRelease();
      } else if (freed === true) {
        this.end("released");
      } else {
        warn(terms, `the release of ${this.name} has not reached the server, and is tried again while the lease lasts`);
        this.#endWhenAnswered(freed.pending, atDeadline);
      }
    } catch (error) {
      if (!lost) {
        warn(terms, `the release of ${this.name} failed: ${messageOf(error)}`);
        this.watchExpiry(atDeadline);
        throw error;
      }
    }

    if (!lost) return;

    this.end("lost", lost);
    throw lost;
  }

  #endWhenAnswered(release: Promise<boolean>, atDeadline: "expired" | "lost"): void {
    // A lock of node-redlock that was built from its data has no deadline.
    if (this.deadline) this.watchExpiry(atDeadline);

    release.then(
      (wasHeld) => (wasHeld ? this.end("released") : this.end("lost", this.#lossBeforeRelease())),
      () => this.watchExpiry(atDeadline),
    );
  }

  #lossBeforeRelease(): LockLostError {
    return new LockLostError(`${this.name} was lost before its release`);
  }

  /** Reports the end of the grant, unless it has ended before. An expiry is no reason for a warning. */
  end(type: "released" | "expired" | "lost", reason?: LockLostError): void {
    this.#cancelExpiry?.();

    if (type === "lost" && reason && !this.#hasWarnedOfLoss) {
      this.#hasWarnedOfLoss = true;
      warn(this.request.terms, reason.message);
    }

    if (!this.hasEnded) this.report(type);
    this.hasEnded = true;
  }

  /** Reports the end at the deadline, for a lease that no lock watches. */
  watchExpiry(type: "expired" | "lost" = "expired"): void {
    this.#cancelExpiry?.();
    if (!this.request.terms.onEvent || this.hasEnded) return;

    const left = this.deadline - this.clock.now();
    if (left > 0) this.#cancelExpiry = this.clock.later(left, () => this.watchExpiry(type));
    else this.end(type);
  }

  /** Reports a request that began at `began`, and has ended with `error`. The caller's own cancellation is no outcome. */
  reportRejection(error: unknown, began: number): void {
    const { terms, keys, hasFallback } = this.request;
    const isCancelled = error instanceof LocksClosedError || (terms.signal?.aborted && error === terms.signal.reason);
    if (isCancelled || (hasFallback && keys.length > 1 && needsOneByOne(error))) return;

    this.waited = this.clock.now() - began;
    if (error instanceof LockNotGrantedError) this.report("refused");
    else this.report("failed", { error });
  }

  report(type: LockEvent["type"], details?: { error: unknown }): void {
    const { keys, terms } = this.request;
    if (!terms.onEvent) return;

    const held = type === "granted" || !this.deadline ? 0 : this.clock.now() - this.grantedAt;
    emit(terms, { type, keys: [...keys], waited: this.waited, held, ...details });
  }

  notHeld(): LockLostError {
    return new LockLostError(`${this.name} is lost: the server says that ${this.owner} does not hold it`);
  }
}
