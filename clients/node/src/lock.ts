import type { Acquisition } from "./acquisition.js";
import type { Arg } from "./clients.js";
import { codeOf, LockLostError, mayPass, wrongType } from "./errors.js";
import { withPrefix } from "./prefix.js";
import { askingFor } from "./signals.js";
import { later, now, validity } from "./time.js";

function wordOf(arg: unknown): Arg {
  if (typeof arg === "string" || Buffer.isBuffer(arg)) return arg;
  if (arg !== undefined && !ArrayBuffer.isView(arg) && !`${arg}`.startsWith("[object ")) return `${arg ?? ""}`;
  throw wrongType("each word of a guarded command", "a string, a Buffer or a number", arg);
}

/** A lock that is held, and renewed in the background. */
export class Lock {
  /** The fencing token of this grant: higher than that of every earlier grant of the key. */
  readonly fence: number = 0;
  /**
   * Aborts when the lock is lost, before its lease can be over. The event is late when the process was busy or stopped.
   * `aborted` and `throwIfAborted` are not: they ask the clock. The reason is a {@link LockLostError}. It never aborts
   * after the release.
   */
  declare readonly signal: AbortSignal;
  /** A getter of each object, not of the class: so `{ ...lock }` copies the signal. */
  static readonly #signal = {
    enumerable: true,
    configurable: true,
    get(this: Lock) {
      return this.#controller?.signal ?? this.#makeSignal();
    },
  };
  readonly #request: Acquisition;
  readonly #disconnected = (): void => this.#lose("its connection ended");
  /** The database that it is in, once a guarded write has asked for it. */
  #database?: number;
  /** When the lease was last asked for. It counts from then: when the server began it is not known. */
  #renewed = 0;
  #renewal?: NodeJS.Timeout;
  #controller?: AbortController;
  #alarm?: NodeJS.Timeout;
  #isHandingOver = false;
  #lost?: LockLostError;
  #released?: Promise<void>;

  /** @internal It is made while the server works on the request, so that the caller does not wait for that. */
  constructor(request: Acquisition) {
    Object.defineProperty(this, "signal", Lock.#signal);
    this.#request = request;
  }

  /** @internal The request was granted. */
  begin(fence: number): this {
    const { asked, terms, tied } = this.#request;
    (this as { fence: number }).fence = fence;
    this.#renewed = asked;
    // A third of the ttl after it was asked for, however long the answer took.
    if (terms.renew) this.#renewAfter(asked + terms.ttl / 3 - now());
    tied?.tie(this.#disconnected);
    return this;
  }

  /**
   * Renews the lease: it becomes its full ttl from now. Only needed with `renew: false`.
   * Rejects with a {@link LockLostError} when the lock is lost, and with the client's error when nobody answered: the
   * lease then runs on to its old end, and asking again is right.
   */
  renew(): Promise<void>;
  async renew(ttl?: unknown): Promise<void> {
    if (typeof ttl === "number" && ttl !== this.#request.terms.ttl)
      throw new TypeError("renew() takes no ttl: give it to acquire(key, { ttl })");
    this.#check();
    const { link, key, owner, terms, tied } = this.#request;
    const renewal = ["LOCK.RENEW", key, owner, `${terms.ttl}`];
    const asked = now();
    try {
      // After a failover or the move of a slot, only the program's client knows where the lock is.
      const follow = (error: unknown) =>
        codeOf(error) && mayPass(error) ? link.ask(key, renewal) : Promise.reject(error);
      const fence = await (tied?.ask(renewal).catch(follow) ?? link.ask(key, renewal));
      if (fence === null) this.#lose("the server says that it is not held");
      else if (!this.#loseIfLapsed()) this.#renewed = Math.max(this.#renewed, asked);
    } catch (error) {
      if (codeOf(error) !== "WRONGTYPE") throw this.#loseIfLapsed() ?? error;
      this.#lose("somebody wrote over it");
    }
    if (this.#loseIfLapsed()) throw this.#lost;
  }

  /**
   * Runs a command in the server if the lock is still held there, at that very moment, and resolves with its reply: so
   * a holder that was stopped or cut off can't write what Redis holds. Redis 7.0 and later.
   * Keys get the client's key prefix. In a cluster they must be in the slot of the lock.
   * Rejects with a {@link LockLostError} when the lock is lost. The command is never sent twice: when the connection
   * ends before the reply, the client's error says so, and the command may have run.
   */
  async guarded(command: string, ...args: (Arg | number)[]): Promise<unknown> {
    const words = [command, ...args].flat().map(wordOf);
    this.#check();
    const { link, key, owner } = this.#request;
    const line = await link.line("steady", key, this.#database);
    this.#database = line.database;
    const guarded = await withPrefix(link, key, words);
    try {
      return await line.ask(["LOCK.GUARD", key, owner, ...guarded]);
    } catch (error) {
      if (codeOf(error) === "NOTHELD") this.#lose("the server says that it is not held");
      throw this.#loseIfLapsed() ?? error;
    }
  }

  /**
   * Leaves the lock to another process, and resolves with the owner for `takeOver` there. The lease is renewed once
   * more, so the other process has one ttl to come. After that `release` does nothing here.
   * Rejects as {@link renew} does, and then the lock is not handed over.
   */
  async handOver(): Promise<string> {
    if (this.#request.tied)
      throw new TypeError("a lock with session ends with this process, so it can't be handed over");
    // This renewal must be the last one: a later one could shorten the lease that the other process relies on.
    this.#isHandingOver = true;
    await this.renew().finally(() => (this.#isHandingOver = false));
    this.#check();
    this.#stopTimers();
    this.#released = Promise.resolve();
    return this.#request.owner;
  }

  /**
   * Gives the lock back; the next in line has it at once. Resolves when the server has answered; without an answer
   * after 5 seconds, and then it goes on trying in the background. Rejects with a {@link LockLostError} when the lock
   * had been lost before. Calling it again changes nothing.
   */
  release(): Promise<void> {
    if (this.#released) return this.#released;
    const lost = this.#loseIfLapsed();
    this.#stopTimers();
    // A listener of the signal may have released it just now.
    this.#released ??= this.#request.release(lost);
    const { tied } = this.#request;
    if (tied) this.#released = this.#released.finally(() => tied.untie(this.#disconnected));
    return this.#released;
  }

  /** The same as {@link release}, for `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }

  #stopTimers(): void {
    clearTimeout(this.#alarm);
    clearTimeout(this.#renewal);
  }

  #renewAfter(ms: number): void {
    this.#renewal = later(ms, () => {
      this.#renewAfter(this.#request.terms.ttl / 3);
      if (this.#isHandingOver) return;
      this.renew().catch(() => {
        clearTimeout(this.#renewal);
        if (!this.#lost && !this.#released) this.#renewAfter(this.#request.terms.ttl / 10);
      });
    });
  }

  /** The signal and its timer are costly, and most holders never ask for them. */
  #makeSignal(): AbortSignal {
    this.#controller = new AbortController();
    if (this.#lost) this.#controller.abort(this.#lost);
    this.#watch();
    return askingFor(() => this.#loseIfLapsed(), this.#controller.signal);
  }

  #watch(): void {
    if (!this.#loseIfLapsed() && !this.#released) this.#alarm = later(this.#timeLeft(), () => this.#watch());
  }

  #timeLeft(): number {
    const { asked, terms } = this.#request;
    return Math.min(asked + terms.maxHold, this.#renewed + validity(terms.ttl)) - now();
  }

  /** Asks the clock, and returns the loss if there is one. */
  #loseIfLapsed(): LockLostError | undefined {
    if (this.#timeLeft() > 0) return this.#lost;
    const { asked, terms } = this.#request;
    this.#lose(now() >= asked + terms.maxHold ? "maxHold is reached" : "it was not renewed in time");
    return this.#lost;
  }

  #lose(why: string): void {
    if (this.#lost || this.#released) return;
    this.#stopTimers();
    this.#lost = new LockLostError(`${this.#request.key} is lost: ${why}`);
    this.#controller?.abort(this.#lost);
  }

  #check(): void {
    if (this.#released) throw new LockLostError(`${this.#request.key} has been released or handed over`);
    if (this.#loseIfLapsed()) throw this.#lost;
  }
}
