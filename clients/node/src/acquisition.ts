import type { Arg } from "./clients.js";
import { codeOf, LockLostError, LockNotGrantedError, mayPass, NoAnswerError } from "./errors.js";
import { ANSWER_TIME, type Line, type Link } from "./link.js";
import type { Terms } from "./options.js";
import { newOwner } from "./origin.js";
import { unless } from "./signals.js";
import { backoff, later, now, validity, within } from "./time.js";

/**
 * The lease of a grant that may never be heard, in milliseconds: it is renewed to its full length as soon as it was
 * heard, and is over soon where the one who waited is gone.
 */
const UNHEARD_TTL = 2000;
/** After so many milliseconds without a word a waiter asks again on another connection, and keeps its place. */
const PATIENCE = 60_000;

/** One request for a lock, from the first question until it is granted or given up. */
export class Acquisition {
  /** When the lease was asked for: it ends no sooner than its ttl after that. */
  asked = 0;
  /** The connection that the lease is tied to, with `session`. */
  tied?: Line;
  readonly #end: number;
  readonly #interruptions: number;
  #waiting?: Promise<boolean>;
  /** The connection of the newest wait, until it has answered. */
  #line?: Line;
  /** What the server had to say, where it was not just that somebody else holds the lock. */
  #trouble?: unknown;

  constructor(
    readonly link: Link,
    readonly key: Arg,
    readonly terms: Terms,
    public owner = newOwner(),
  ) {
    terms.signal?.throwIfAborted();
    this.#end = now() + terms.wait;
    this.#interruptions = link.interruptions();
  }

  /** Tries at once, then waits in the server's line. Resolves with the fencing token. */
  async grant(): Promise<number> {
    const { ttl, session } = this.terms;
    for (let tries = 0; ; tries++) {
      try {
        if (tries > 0) await this.#heard(backoff(tries - 1));
        this.asked = now();
        const reply = await this.#heard(this.link.ask(this.key, this.#reenter(session ? UNHEARD_TTL : ttl)));
        if (reply && !session) return this.#timely((reply as unknown[])[1]);
        if (!reply && !(await this.#wait())) throw this.#refusal();
        return this.#timely(await this.#confirm());
      } catch (error) {
        if (this.tied) this.#changeOwner();
        if (this.#mayRetry(error)) continue;
        const isClean = tries === 0 && error instanceof LockNotGrantedError && !this.#mayComeLate();
        if (!isClean) this.#withdraw().catch(() => {});
        throw codeOf(error) && error === this.#trouble ? this.#refusal() : error;
      }
    }
  }

  /** Goes on with what the owner holds already. After an error the owner keeps that, so the caller can try again. */
  async takeOver(): Promise<number> {
    for (let tries = 0; ; tries++) {
      try {
        const fence = await this.#confirm();
        if (fence === null) break;
        return this.#timely(fence);
      } catch (error) {
        if (codeOf(error) === "WRONGTYPE") break;
        if (!this.#mayRetry(error)) throw error;
      }
      await this.#heard(backoff(tries));
    }
    throw new LockLostError(`${this.key} is lost: the server says that ${this.owner} does not hold it`);
  }

  /** Waits for the release for a short time only. Rejects with `lost`, or if the server says that nothing was held. */
  async release(lost?: LockLostError): Promise<void> {
    try {
      const wasHeld = await within(this.#giveBack(), ANSWER_TIME);
      if (!wasHeld) throw new LockLostError(`${this.key} was lost before its release`);
    } catch (error) {
      if (!lost && !(error instanceof NoAnswerError)) throw error;
    }
    if (lost) throw lost;
  }

  /**
   * Gives back every hold, and ends the wait. Tries for as long as the lease may run. False when the server says that
   * nothing was held; a command that was sent twice can't tell.
   * A request that comes late would take the lock for nobody. So all is given back again after `pause`, then after
   * twice that, and so on, as long as that is sooner than the end of such a lease.
   */
  async #giveBack(owner = this.owner, pause = 1000): Promise<boolean> {
    const { link, key } = this;
    const { ttl } = this.terms;
    let end: number | undefined;
    const interruptions = link.interruptions();
    for (let tries = 0; ; tries++) {
      try {
        const left = await link.ask(key, ["lock.release", key, owner, "ALL"]);
        if (this.#mayComeLate() && pause < ttl) later(pause, () => this.#giveBack(owner, 2 * pause).catch(() => {}));
        return left !== null || link.interruptions() !== interruptions;
      } catch (error) {
        if (codeOf(error) === "WRONGTYPE") return false; // somebody wrote over it
        end ??= now() + ttl;
        if (!mayPass(error) || !link.driver.isOpen() || now() > end) throw error;
      }
      await backoff(tries);
    }
  }

  /** A tie that has failed may still run, and would end this owner's next lease with its connection. */
  #changeOwner(): void {
    this.#giveBack().catch(() => {});
    this.owner = newOwner();
    this.tied = undefined;
  }

  /** Whether a request may still be on its way, on a connection that the client has given up. */
  #mayComeLate(): boolean {
    return this.link.interruptions() !== this.#interruptions;
  }

  /** Whether asking again can mend the error, and time is left for that. */
  #mayRetry(error: unknown): boolean {
    const isFinal = error instanceof LockNotGrantedError || this.terms.signal?.aborted || !mayPass(error);
    if (isFinal || !this.link.driver.isOpen()) return false;
    if (codeOf(error)) this.#trouble = error;
    return now() < this.#end;
  }

  #refusal(): LockNotGrantedError {
    const text = `${this.key} was not granted within ${this.terms.wait} ms`;
    return new LockNotGrantedError(text, { cause: this.#trouble });
  }

  /** Renews the lease to its full ttl, and ties it with `session`. Null if the owner does not hold the lock. */
  async #confirm(): Promise<unknown> {
    const { link, key, terms } = this;
    if (terms.session) this.tied = await this.#heard(link.line("steady", key));
    this.asked = now();
    const renewal = ["LOCK.RENEW", key, this.owner, `${terms.ttl}`];
    return this.#heard(this.tied?.ask([...renewal, "SESSION"]) ?? link.ask(key, renewal));
  }

  #timely(fence: unknown): number {
    if (fence !== null && now() < this.asked + validity(this.terms.ttl)) return Number(fence);
    throw new NoAnswerError(`the grant of ${this.key} came too late`);
  }

  #reenter(ttl: number): Arg[] {
    const { shared, limit } = this.terms;
    // ioredis is quicker with names in lower case, so the two commands of a free lock have them.
    const request = ["lock.reenter", this.key, this.owner, `${Math.min(ttl, this.terms.ttl)}`, "HOLD", "1"];
    if (shared || limit) request.push("SHARED");
    if (limit) request.push("LIMIT", `${limit}`);
    return request;
  }

  /**
   * Rejects after a long silence, since the connection may be dead without a word. Then the same request is sent on
   * another one, which takes over the place in the line.
   */
  async #wait(): Promise<boolean> {
    const left = this.#end - now();
    if (left <= 0) return false;
    this.#waiting = this.#waitInLine();
    return this.#heard(left > PATIENCE + ANSWER_TIME ? within(this.#waiting, PATIENCE) : this.#waiting);
  }

  /**
   * Runs on when nobody listens any more, so that the connection is used again, or closed. After a long silence it
   * keeps the place in the line until another connection has it. A dead one is closed in the end.
   */
  async #waitInLine(): Promise<boolean> {
    const line = await this.link.line("waiting", this.key);
    this.#line = line;
    try {
      const left = Math.ceil(this.#end - now());
      if (left <= 0 || this.terms.signal?.aborted) return false;
      const limit = left > Number.MAX_SAFE_INTEGER ? "0" : `${left}`; // the server's 0 is without limit
      const request = [...this.#reenter(UNHEARD_TTL), "WAIT", limit];
      return (await line.ask(request, Math.min(left, 10 * PATIENCE) + ANSWER_TIME)) !== null;
    } finally {
      if (this.#line === line) this.#line = undefined;
      this.link.giveBack(line);
    }
  }

  #heard<T>(answer: Promise<T>): Promise<T> {
    return unless(this.terms.signal, answer);
  }

  /** Leaves neither a place in the line behind nor a grant that crossed with the end of the patience. */
  async #withdraw(): Promise<void> {
    await this.#giveBack();
    if (!this.#waiting) return;
    // The server has answered the wait by now, unless the request is still on its way.
    await within(this.#waiting, ANSWER_TIME).catch(() => this.#line?.close());
    await this.#giveBack();
  }
}
