import { inThisContext } from "./context.js";
import { NoAnswerError } from "./errors.js";
import { nextIteration, now } from "./time.js";

/** Two is the smallest round that shows how far apart replies arrive. */
const SMALLEST_ROUND = 2;
const LARGEST_ROUND = 1024;
/** For about this many milliseconds, a round of more than two may occupy its connection. */
const ROUND_TIME = 20;

interface Entry {
  due: number;
  start(): void;
  fail(error: unknown): void;
}

/** The renewals that were sent together. */
class Round {
  sent = 0;
  finished = 0;
  renewed = 0;
  #firstArrival?: number;
  #lastArrival = 0;
  #isReading = false;

  /** The mean time between two successes. */
  get interval(): number {
    return (this.#lastArrival - this.#firstArrival!) / (this.renewed - 1);
  }

  /** Replies that one iteration of the event loop reads have arrived together, however slow this process is. */
  countSuccess(): void {
    this.renewed++;
    if (this.#isReading) return;

    this.#lastArrival = now();
    this.#firstArrival ??= this.#lastArrival;

    this.#isReading = true;
    nextIteration().then(() => (this.#isReading = false));
  }
}

/**
 * Sends the renewals of one connection in rounds, the most urgent first.
 *
 * With the setting `replicas`, each renewal blocks the connection for a round trip to the replicas, and the program's
 * own commands wait behind it. No reply to a renewal names that setting, but their timing shows it: a server that
 * does not block answers a whole round at once. So rounds grow only while their replies arrive together.
 */
export class Pacer {
  /** How many renewals have ended. While this rises, the connection is not silent. */
  finished = 0;
  /** The most urgent is last. */
  readonly #queue: Entry[] = [];
  #size = SMALLEST_ROUND;
  #round = new Round();

  /**
   * Calls `renew` in its turn, in the caller's async context. Those with the same `due` keep their order.
   * @param renew Resolves with undefined if it has renewed nothing.
   */
  pass<T>(due: number, renew: () => Promise<T | undefined>): Promise<T | undefined> {
    if (this.#round.sent < this.#size) return this.#start(renew);

    return new Promise((resolve, fail) => {
      const start = inThisContext(() => resolve(this.#start(renew)));
      this.#queue.splice(this.#positionOf(due), 0, { due, start, fail });
    });
  }

  #positionOf(due: number): number {
    let low = 0;
    let high = this.#queue.length;

    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.#queue[middle]!.due > due) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  async #start<T>(renew: () => Promise<T | undefined>): Promise<T | undefined> {
    const round = this.#round;
    round.sent++;

    try {
      const result = await renew();
      if (result !== undefined) round.countSuccess();
      return result;
    } catch (error) {
      // Otherwise each round would wait for a silent server in turn.
      if (error instanceof NoAnswerError) {
        for (const entry of this.#queue.splice(0)) entry.fail(error);
      }
      throw error;
    } finally {
      this.finished++;
      if (++round.finished === round.sent) this.#beginRound();
    }
  }

  #beginRound(): void {
    this.#size = this.#queue.length > 0 ? this.#nextSize() : SMALLEST_ROUND;
    this.#round = new Round();

    for (const entry of this.#queue.splice(-this.#size).reverse()) entry.start();
  }

  /** Only successes count, since an error or a Null never waits for the replicas. */
  #nextSize(): number {
    const { renewed, interval } = this.#round;
    if (renewed < SMALLEST_ROUND) return this.#size;

    // One slow round may be a stall of either machine, so the size changes by a factor of two at most.
    const fitting = Math.floor(Math.max(ROUND_TIME / interval, this.#size / 2));
    return Math.max(SMALLEST_ROUND, Math.min(fitting, 2 * this.#size, LARGEST_ROUND));
  }
}

/** A connection that carries renewals. */
export interface Route {
  readonly renewals: Pacer;
}
