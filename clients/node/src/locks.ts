import { Acquisition } from "./acquisition.js";
import type { Client } from "./clients.js";
import { wrongType } from "./errors.js";
import { Link } from "./link.js";
import { Lock } from "./lock.js";
import { type LockOptions, termsOf } from "./options.js";

/** Locks in one Redis server, or in a cluster. */
export class Locks {
  readonly #link: Link;
  readonly #defaults: LockOptions;

  /** `client` is what your program has already: of ioredis or node-redis, connected. `defaults` hold for every lock. */
  constructor(client: Client, defaults: LockOptions = {}) {
    this.#link = Link.of(client);
    this.#defaults = defaults; // not a copy: the program may change them later
    termsOf(defaults);
  }

  /**
   * Waits for a lock, and resolves when it is held. Who waits stands in the server's line: first come, first served.
   * Rejects with a {@link LockNotGrantedError} when the time is up, with the signal's reason when that aborts, and with
   * the client's error when the server can't be reached or refuses the request. After any of them nothing is held.
   */
  async acquire(key: string | Buffer, options?: LockOptions): Promise<Lock> {
    const request = this.#request(key, options);
    const granted = request.grant();
    return new Lock(request).begin(await granted);
  }

  /**
   * Goes on with a lock that another process has left by {@link Lock.handOver}, under the same fencing token. Rejects
   * with a {@link LockLostError} when `owner` does not hold it. `wait` is how long to try while the server is away.
   */
  async takeOver(key: string | Buffer, owner: string, options?: LockOptions): Promise<Lock> {
    if (typeof owner !== "string") throw wrongType("owner", "the string from await lock.handOver()", owner);
    const request = this.#request(key, options, owner);
    return new Lock(request).begin(await request.takeOver());
  }

  /**
   * Runs `work` while holding a lock, and resolves with its result. Rejects as {@link acquire} does, with the error of
   * `work`, and with a {@link LockLostError} when the lock was lost before `work` was done: then somebody else may have
   * held it, too. Pass `lock.signal` on to whatever can be aborted.
   */
  async using<T>(key: string | Buffer, options: LockOptions, work: (lock: Lock) => Promise<T> | T): Promise<T> {
    if (typeof work !== "function") throw wrongType("work", "a function, as in using(key, {}, work)", work);
    const lock = await this.acquire(key, options);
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

  #request(key: string | Buffer, options?: LockOptions, owner?: string): Acquisition {
    return new Acquisition(this.#link, this.#link.prefixed(key), termsOf(options, termsOf(this.#defaults)), owner);
  }
}
