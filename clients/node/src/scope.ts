import { ignore } from "./drivers/driver.js";
import { LocksClosedError } from "./errors.js";
import { ANSWER_TIME, within } from "./time.js";

interface Stoppable {
  /** Its index in the scope's array. A Set would allocate memory for every lock. */
  index: number;
  stop(reason: unknown): void;
}

/** The unfinished work of one `Locks` or `Redlock`: what closing it must end, and what it must wait for. */
export class Scope {
  readonly #acquisitions: Stoppable[] = [];
  #releases = 0;
  #isClosed = false;
  readonly #closers: (() => void)[] = [];

  checkIsOpen(): void {
    if (this.#isClosed) throw new LocksClosedError("the locks are closed");
  }

  enter(acquisition: Stoppable): void {
    this.checkIsOpen();
    acquisition.index = this.#acquisitions.push(acquisition) - 1;
  }

  leave(acquisition: Stoppable): void {
    const last = this.#acquisitions.pop()!;
    if (last !== acquisition) {
      last.index = acquisition.index;
      this.#acquisitions[last.index] = last;
    }
    this.#wakeClosers();
  }

  beginRelease(): void {
    this.#releases++;
  }

  endRelease(): void {
    this.#releases--;
    this.#wakeClosers();
  }

  /** The same as `endWaits`, and no further acquisition may begin. */
  close(limit: number): Promise<void> {
    this.#isClosed = true;
    return this.endWaits(limit);
  }

  /** Resolves when all waits have ended and all releases are answered, or the server has had its time to answer. */
  async endWaits(limit: number): Promise<void> {
    const reason = new LocksClosedError("the locks were closed during the wait");
    for (const acquisition of [...this.#acquisitions]) acquisition.stop(reason);

    const finished = new Promise<void>((resolve) => this.#closers.push(resolve));
    this.#wakeClosers();
    await within(finished, Math.min(limit, ANSWER_TIME)).catch(ignore);
  }

  #wakeClosers(): void {
    if (this.#closers.length === 0 || this.#acquisitions.length + this.#releases > 0) return;
    for (const wake of this.#closers.splice(0)) wake();
  }
}
