import { Acquisition } from "./acquisition.js";
import type { Client } from "./clients.js";
import type { Arg } from "./drivers/driver.js";
import { wrongType } from "./errors.js";
import { type Holder, holdersIn } from "./holders.js";
import { Lease, MOST_KEYS, type Request } from "./lease.js";
import { Link } from "./link.js";
import { Lock } from "./lock.js";
import { type LockOptions, termsOf } from "./options.js";
import { Scope } from "./scope.js";

type Key = string | Buffer;
type Work<T> = (lock: Lock) => Promise<T> | T;

/** Locks in one Redis server, or in a cluster. */
export class Locks {
  readonly #link: Link;
  readonly #defaults: LockOptions;
  readonly #scope = new Scope();

  /** `client` is what your program has already: of ioredis or node-redis, connected. `defaults` hold for every lock. */
  constructor(client: Client, defaults: LockOptions = {}) {
    this.#link = Link.of(client);
    this.#defaults = defaults; // not a copy: the program may change them later
    termsOf(defaults);
  }

  /**
   * Waits for a lock in the server's queue, first come, first served, and resolves when it is held.
   * Rejects with a {@link LockNotGrantedError} only if somebody else still has the lock when the time is up. An outage
   * gives a {@link LockUnavailableError}, a {@link NoAnswerError} or the client's own error, and an abort gives the
   * signal's reason. After any of them nothing is held.
   */
  async acquire(key: Key, options?: LockOptions): Promise<Lock> {
    const granted = new Acquisition(this.#request([this.#link.prefixed(key)], options)).acquire();
    return new Lock().begin(await granted);
  }

  /**
   * Takes exclusive locks on all `keys` at once, or on none, and holds nothing while it waits. The one lock that it
   * resolves with covers them all. In a cluster the keys must be in one slot. Rejects as {@link acquire} does.
   */
  async acquireAll(keys: readonly Key[], options?: LockOptions): Promise<Lock> {
    const request = this.#request(this.#keysOf(keys), options);
    if (request.terms.shared || request.terms.limit) {
      throw new TypeError("acquireAll takes exclusive locks: it can't go with shared or limit");
    }
    return new Lock().begin(await new Acquisition(request).acquire());
  }

  /**
   * Goes on with a lock that another process has left by {@link Lock.handOver}, under the same fencing token. Rejects
   * with a {@link LockLostError} when `owner` does not hold it. `wait` is how long to try while the server is away.
   * For a lock from {@link acquireAll}, give the array of its keys.
   */
  async takeOver(key: Key | readonly Key[], owner: string, options?: LockOptions): Promise<Lock> {
    if (typeof owner !== "string") throw wrongType("owner", "the string from await lock.handOver()", owner);
    if (options?.label) throw new TypeError("takeOver takes no label: the owner has the label of its request");

    const keys = Array.isArray(key) ? this.#keysOf(key) : [this.#link.prefixed(key as Key)];
    const request = this.#request(keys, options);
    return new Lock().begin(await new Acquisition(request, new Lease(request, owner)).takeOver());
  }

  /**
   * Asks the server who holds a key. The list is empty if nobody does, and begins with the oldest grant. After transient
   * errors it tries again for 5 seconds.
   */
  async holders(key: Key): Promise<Holder[]> {
    const link = this.#link;
    const name = link.prefixed(key);
    return holdersIn(await link.retry(() => link.ask(name, ["LOCK.INFO", name])));
  }

  /**
   * Runs `work` while holding a lock, and resolves with its result. Rejects as {@link acquire} does, with the error of
   * `work`, and with a {@link LockLostError} when the lock was lost before `work` was done: then somebody else may have
   * held it, too. Pass `lock.signal` on to whatever can be aborted.
   */
  async using<T>(key: Key, options: LockOptions, work: Work<T>): Promise<T> {
    if (typeof work !== "function") throw wrongType("work", "a function, as in using(key, {}, work)", work);
    return workAndRelease(await this.acquire(key, options), work);
  }

  /** The same as {@link using}, for the locks of {@link acquireAll}. */
  async usingAll<T>(keys: readonly Key[], options: LockOptions, work: Work<T>): Promise<T> {
    if (typeof work !== "function") throw wrongType("work", "a function, as in usingAll(keys, {}, work)", work);
    return workAndRelease(await this.acquireAll(keys, options), work);
  }

  /**
   * For a shutdown: all waits of this object, and all later calls, reject with a {@link LocksClosedError}. Resolves when
   * the waits have left their queues and the releases that have begun are answered, or else after 5 seconds. Locks that
   * are held stay held, and the client stays open.
   */
  close(): Promise<void> {
    return this.#scope.close();
  }

  #keysOf(keys: readonly Key[]): Arg[] {
    if (!Array.isArray(keys)) throw wrongType("keys", "an array of keys", keys);

    const distinct = this.#link.allPrefixed(keys);
    if (distinct.length === 0 || distinct.length > MOST_KEYS) {
      throw new RangeError(`keys must be 1 to ${MOST_KEYS} keys, not ${distinct.length}`);
    }
    return distinct;
  }

  #request(keys: Arg[], options?: LockOptions): Request {
    return { link: this.#link, scope: this.#scope, keys, terms: termsOf(options, termsOf(this.#defaults)) };
  }
}

async function workAndRelease<T>(lock: Lock, work: Work<T>): Promise<T> {
  let result: T;
  try {
    result = await work(lock);
  } catch (error) {
    await lock.release().catch(() => {});
    throw error;
  }

  await lock.release();
  return result;
}
