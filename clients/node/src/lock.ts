import type { SessionConnection, SessionHolder } from "./connection.js";
import type { Arg } from "./drivers/driver.js";
import { codeOf, LockLostError, messageOf, wrongType } from "./errors.js";
import type { Lease } from "./lease.js";
import { withPrefix } from "./prefix.js";
import { warn } from "./reports.js";
import { askingFor } from "./signals.js";
import { backoff, later, now, validity } from "./time.js";

function wordOf(arg: unknown): Arg {
  if (typeof arg === "string" || Buffer.isBuffer(arg)) return arg;
  if (arg !== undefined && !ArrayBuffer.isView(arg) && !`${arg}`.startsWith("[object ")) return `${arg ?? ""}`;
  throw wrongType("each word of a guarded command", "a string, a Buffer or a number", arg);
}

/** Through a Proxy, a getter can't reach private fields. It can reach a function under this key, which can. */
const GET_SIGNAL = Symbol("getSignal");

/** A getter of each object, not of the class: so `{ ...lock }` copies the signal. */
const SIGNAL_PROPERTY = {
  enumerable: true,
  configurable: true,
  get(this: { [GET_SIGNAL](): AbortSignal }): AbortSignal {
    return this[GET_SIGNAL]();
  },
};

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
  /** @internal */
  readonly [GET_SIGNAL] = (): AbortSignal => this.#controller?.signal ?? this.#makeSignal();
  #lease!: Lease;
  /** When `maxHold` is reached. */
  #holdEnd = 0;
  /** The database that it is in, once a guarded write has asked for it. */
  #database?: number;
  #sessionHolder?: SessionHolder;
  #isMoving = false;
  #renewal?: NodeJS.Timeout;
  /** Counts the renewals that were due in the background. */
  #renewalsDue = 0;
  #isRenewalFailing = false;
  #controller?: AbortController;
  #alarm?: NodeJS.Timeout;
  #isHandingOver = false;
  #lost?: LockLostError;
  #released?: Promise<void>;

  /** @internal It is made while the server works on the request, so that the caller does not wait for that. */
  constructor() {
    Object.defineProperty(this, "signal", SIGNAL_PROPERTY);
  }

  /** @internal The request was granted. */
  begin(lease: Lease): this {
    const { ttl, maxHold, renew } = lease.request.terms;
    this.#lease = lease;
    (this as { fence: number }).fence = lease.fence;

    // The lease began then at the earliest, however long its grant took to arrive.
    const began = lease.deadline - validity(ttl);
    this.#holdEnd = began + maxHold;
    if (renew) this.#renewAfter(began + ttl / 3 - lease.grantedAt);

    if (lease.session) {
      this.#sessionHolder = { lose: () => this.#lose("its connection ended"), move: () => this.#moveSession() };
      lease.session.bind(this.#sessionHolder);
    }
    return this;
  }

  /**
   * Renews the lease: it becomes its full ttl from now. Only needed with `renew: false`.
   * Rejects with a {@link LockLostError} when the lock is lost. After transient errors it tries again for 5 seconds, and
   * then rejects with the last one: the lease runs on to its old end, and asking again is right.
   */
  renew(): Promise<void>;
  async renew(ttl?: unknown): Promise<void> {
    const lease = this.#lease;
    if (typeof ttl === "number" && ttl !== lease.request.terms.ttl) {
      throw new TypeError("renew() takes no ttl: give it to acquire(key, { ttl })");
    }

    await lease.request.link.retry(() => this.#renewOnce(), lease.deadline);
  }

  async #renewOnce(): Promise<void> {
    const lease = this.#lease;
    this.#check();

    try {
      const deadline = await lease.renew();
      if (deadline === undefined) this.#lose("the server says that it is not held");
      else if (!this.#loseIfExpired()) lease.deadline = Math.max(lease.deadline, deadline);
    } catch (error) {
      if (codeOf(error) !== "WRONGTYPE") throw this.#loseIfExpired() ?? error;
      this.#lose("somebody wrote over it");
    }

    if (this.#loseIfExpired()) throw this.#lost;
  }

  /**
   * Runs a command in the server if the lock is still held there, at that very moment, and resolves with its reply: so
   * a holder that was stopped or cut off can't write what Redis holds. Redis 7.0 and later, and a lock of one key.
   * Keys get the client's key prefix. In a cluster they must be in the slot of the lock.
   * Rejects with a {@link LockLostError} when the lock is lost. The command is never sent twice: when the connection
   * ends before the reply, the client's error says so, and the command may have run.
   */
  async guarded(command: string, ...args: (Arg | number)[]): Promise<unknown> {
    const { key, owner, request } = this.#lease;
    const words = [command, ...args].flat().map(wordOf);
    if (request.keys.length > 1) throw new TypeError("guarded() checks one key, so it needs a lock from acquire()");
    this.#check();

    // Nothing of the write is sent until there is a connection, so these steps are safe to repeat.
    const { link } = request;
    const guarded = await withPrefix(link, key, words);
    const connection = await link.retry(() => link.sessionConnection(key, this.#database), this.#lease.deadline);
    this.#database = connection.database;

    try {
      return await connection.ask(["LOCK.GUARD", key, owner, ...guarded]);
    } catch (error) {
      if (codeOf(error) === "NOTHELD") this.#lose("the server says that it is not held");
      throw this.#loseIfExpired() ?? error;
    }
  }

  /**
   * Leaves the lock to another process, and resolves with the owner for `takeOver` there. The lease is renewed once
   * more, so the other process has one ttl to come. After that `release` does nothing here.
   * Rejects as {@link renew} does, and then the lock is not handed over.
   */
  async handOver(): Promise<string> {
    if (this.#lease.session) {
      throw new TypeError("a lock with session ends with this process, so it can't be handed over");
    }

    // This renewal must be the last one: a later one could shorten the lease that the other process relies on.
    this.#isHandingOver = true;
    await this.renew().finally(() => (this.#isHandingOver = false));
    this.#check();

    this.#stopTimers();
    this.#released = Promise.resolve();
    return this.#lease.owner;
  }

  /**
   * Releases the lock; the next waiter has it at once. Resolves when the server has answered; without an answer
   * after 5 seconds, and then it goes on trying in the background. Rejects with a {@link LockLostError} when the lock
   * had been lost before. Calling it again changes nothing.
   */
  release(): Promise<void> {
    if (this.#released) return this.#released;
    const lost = this.#loseIfExpired();
    this.#stopTimers();

    // A listener of the signal may have released it just now.
    this.#released ??= this.#lease.release(lost);

    const { session } = this.#lease;
    if (session) this.#released = this.#released.finally(() => session.unbind(this.#sessionHolder!));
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
    this.#renewal = later(ms, () => this.#renewInBackground());
  }

  async #renewInBackground(): Promise<void> {
    const { name, request } = this.#lease;
    const { link, terms } = request;
    if (this.#loseIfExpired()) return;

    // The next renewal does not wait for this one, whose connection may be silent.
    this.#renewAfter(terms.ttl / 3);

    // Nothing is sent through a closed client. The timer goes on until the lease expires, since the program may reconnect.
    if (!link.driver.isOpen()) return;

    try {
      await this.#renewWhenThereIsRoom();
      this.#isRenewalFailing = false;
    } catch (error) {
      clearTimeout(this.#renewal);
      if (this.#lost || this.#released) return;
      this.#renewAfter(terms.ttl / 10);

      if (!this.#isRenewalFailing)
        warn(terms, `the renewal of ${name} failed, and is tried again: ${messageOf(error)}`);
      this.#isRenewalFailing = true;
    }
  }

  /**
   * With the setting `replicas`, each renewal blocks the program's connection for a round trip to the replicas. So only
   * a few renewals are sent at a time, and the program's commands get in between. An overdue renewal is sent at once.
   */
  #renewWhenThereIsRoom(): Promise<void> {
    const { key, request, session, deadline } = this.#lease;
    const server = request.link.serverOf(key);
    const number = ++this.#renewalsDue;

    const renew = async (): Promise<void> => {
      if (number === this.#renewalsDue && !this.#isHandingOver) await this.#renewOnce();
    };

    const isOverdue = deadline - now() < request.terms.ttl / 2;
    return server.hasReplicas && !session && !isOverdue ? server.blockingRenewals.pass(key, renew) : renew();
  }

  /** Binds the lease to a new connection, which leads to the server that the program's client uses now. */
  async #moveSession(): Promise<void> {
    if (this.#isMoving) return;
    const lease = this.#lease;
    const former = lease.session!;

    this.#isMoving = true;
    const next = await this.#nextSessionConnection(former.database);
    if (!next) return;

    // After an error it is unknown which connection the lease ends with.
    const deadline = await lease.bind(next).catch(() => undefined);
    if (deadline === undefined) this.#lose("its session could not follow the client to its new connection");
    else if (!this.#released) next.bind(this.#sessionHolder!);

    former.unbind(this.#sessionHolder!);
    this.#isMoving = false;
    if (next.isRetired) this.#moveSession();
  }

  /** Undefined if the lock ends before the server can be reached. */
  async #nextSessionConnection(database: number | undefined): Promise<SessionConnection | undefined> {
    const { key, request } = this.#lease;
    const isOver = () => this.#released || this.#loseIfExpired();

    for (let failures = 0; !isOver(); failures++) {
      const connection = await request.link.sessionConnection(key, database).catch(() => backoff(failures));
      if (connection && !isOver()) return connection;
    }
    return undefined;
  }

  /** The signal and its timer are costly, and most holders never ask for them. */
  #makeSignal(): AbortSignal {
    this.#controller = new AbortController();
    if (this.#lost) this.#controller.abort(this.#lost);
    this.#watch();
    return askingFor(() => this.#loseIfExpired(), this.#controller.signal);
  }

  #watch(): void {
    if (!this.#loseIfExpired() && !this.#released) this.#alarm = later(this.#timeLeft(), () => this.#watch());
  }

  #timeLeft(): number {
    return Math.min(this.#holdEnd, this.#lease.deadline) - now();
  }

  /** Asks the clock, and returns the loss if there is one. */
  #loseIfExpired(): LockLostError | undefined {
    if (this.#timeLeft() > 0) return this.#lost;

    // To let a fixed lease expire is a common way to end it, as in a guard against double submits.
    if (now() >= this.#holdEnd) this.#lose("maxHold is reached");
    else this.#lose("it was not renewed in time", !this.#lease.request.terms.renew);
    return this.#lost;
  }

  #lose(why: string, isExpected = false): void {
    if (this.#lost || this.#released) return;
    this.#stopTimers();
    this.#lost = new LockLostError(`${this.#lease.name} is lost: ${why}`);
    this.#lease.reportEnd(this.#lost, isExpected);
    this.#controller?.abort(this.#lost);
  }

  #check(): void {
    if (this.#released) throw new LockLostError(`${this.#lease.name} has been released or handed over`);
    if (this.#loseIfExpired()) throw this.#lost;
  }
}
