/**
 * Locks without a server, for unit tests.
 * @module
 */
import type { Client } from "./clients.js";
import { wrongType } from "./errors.js";
import { prefixed } from "./keys.js";
import { MemoryStore } from "./memory.js";
import { checkNames } from "./options.js";
import { STORE } from "./store.js";

export interface MemoryClientOptions {
  /** Runs the command of `lock.guarded()`, and returns its reply. Without it, a guarded write is an error. */
  guarded?: (command: string, ...args: (string | Buffer)[]) => unknown;
}

function refuseGuarded(): never {
  throw new TypeError("a MemoryClient has no data: write new MemoryClient({ guarded: (command, ...args) => reply })");
}

/**
 * Takes the place of a Redis client in `new Locks(client)` and `new Redlock([client])`, and keeps their locks in
 * memory. All that share one MemoryClient exclude each other. Tokens count from 1. Leases and waits follow the
 * test's clock, also a fake one: a fixed lease expires, and a renewed one stays until its release or its `maxHold`.
 */
export class MemoryClient implements Client {
  /** @internal */
  readonly [STORE]: MemoryStore;

  constructor(options: MemoryClientOptions = {}) {
    checkNames(options, ["guarded"]);
    const { guarded = refuseGuarded } = options;
    if (typeof guarded !== "function") throw wrongType("guarded", "a function", guarded);

    this[STORE] = new MemoryStore(guarded);
  }

  /**
   * While this is true, requests, waits, renewals and queries reject at once with a `NoAnswerError`. A lock is lost when
   * its lease expires. As in a real outage, a release warns and resolves, and is reported when the outage ends.
   */
  get isDown(): boolean {
    return this[STORE].isDown;
  }

  set isDown(isDown: boolean) {
    this[STORE].isDown = isDown;
  }

  /** Takes the lock from all its holders: their signals abort, and the next waiter gets it. False if nobody holds it. */
  lose(key: string | Buffer): boolean {
    return this[STORE].lose(prefixed("", key));
  }

  /** Returns this client, since a duplicate has the same locks. */
  duplicate(): this {
    return this;
  }

  /** Does nothing. `Redlock.quit()` calls it. */
  async quit(): Promise<void> {}
}
