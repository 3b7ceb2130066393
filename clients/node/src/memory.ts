/** The store behind the testing module. */
import type { Arg } from "./drivers/driver.js";
import { NoAnswerError } from "./errors.js";
import type { Holder } from "./holders.js";
import { bytesOf } from "./keys.js";
import { type Freed, type Keeper, Lease, type Renewed, type Request } from "./lease.js";
import { partsOf } from "./origin.js";
import { onAbort } from "./signals.js";
import type { Store } from "./store.js";
import { later, now, validity } from "./time.js";

/** One owner's hold on one key. */
interface Hold {
  /** The lease that it was granted to, which has its mode and its token. */
  readonly granted: MemoryLease;
  end: number;
  expiry?: NodeJS.Timeout;
  keeper?: Keeper;
}

interface Waiter {
  readonly lease: MemoryLease;
  index: number;
  admit(): void;
  stop(reason: unknown): void;
}

export type RunGuarded = (command: string, ...args: Arg[]) => unknown;

const outage = (): Error => new NoAnswerError("the test has set isDown");
const isShared = ({ request: { terms } }: Lease): boolean => terms.shared || terms.limit !== undefined;
const permitsOf = ({ request: { terms } }: Lease): number => terms.permits ?? 1;

export class MemoryStore implements Store<MemoryLease> {
  readonly prefix = "";
  /** By key, and then by owner. */
  readonly #holds = new Map<string, Map<string, Hold>>();
  readonly #queue = new Set<Waiter>();
  /** The releases that wait for the end of the outage. */
  readonly #unanswered: (() => void)[] = [];
  #lastToken = 0;
  #isDown = false;

  constructor(readonly runGuarded: RunGuarded) {}

  get isDown(): boolean {
    return this.#isDown;
  }

  set isDown(isDown: boolean) {
    this.#isDown = isDown;

    if (isDown) for (const waiter of this.#queue) waiter.stop(outage());
    else for (const answer of this.#unanswered.splice(0)) answer();
  }

  lease(request: Request, owner: string): MemoryLease {
    return new MemoryLease(this, request, owner);
  }

  async acquire(lease: MemoryLease): Promise<MemoryLease> {
    const began = now();

    try {
      this.#checkRequest(lease.request);
      await this.#wait(lease);
    } catch (error) {
      lease.reportRejection(error, began);
      throw error;
    }

    lease.waited = lease.grantedAt - began;
    lease.report("granted");
    return lease;
  }

  async takeOver(lease: MemoryLease, request: Request): Promise<MemoryLease> {
    this.#checkRequest(request);

    const deadline = this.renew(lease, request.terms.ttl);
    if (deadline === undefined) throw lease.notHeld();

    lease.deadline = deadline;
    lease.fence = this.holdsOf(lease)[0]!.granted.fence;
    lease.grantedAt ||= now();
    return lease;
  }

  async holders(key: Arg): Promise<Holder[]> {
    this.checkIsUp();

    return this.#holdsAt(bytesOf(key)).map(({ granted, end }) => ({
      owner: granted.owner,
      ...partsOf(granted.owner),
      fence: granted.fence,
      age: Math.floor(now() - granted.grantedAt),
      timeLeft: Math.max(0, Math.floor(end - now())),
      shared: isShared(granted),
      permits: permitsOf(granted),
    }));
  }

  /** Takes a key from all its holders. False if it has none. */
  lose(key: Arg): boolean {
    const holds = this.#holdsAt(bytesOf(key));
    for (const hold of holds) this.#remove(bytesOf(key), hold.granted.owner);
    for (const hold of holds) hold.keeper?.lose("the test has called lose()");

    this.#admitWaiters();
    return holds.length > 0;
  }

  holdsOf(lease: MemoryLease): Hold[] {
    return lease.keys.flatMap((key) => this.#holds.get(key)?.get(lease.owner) ?? []);
  }

  renew(lease: MemoryLease, ttl: number): Renewed {
    this.checkIsUp();

    const holds = this.holdsOf(lease);
    if (holds.length < lease.keys.length) return undefined;

    for (const hold of holds) {
      clearTimeout(hold.expiry);
      hold.end = now() + ttl;
      hold.expiry = later(ttl, () => this.#free(lease));
    }
    return now() + validity(ttl);
  }

  release(lease: MemoryLease): Freed {
    const wasHeld = this.#free(lease);
    if (!this.#isDown) return wasHeld;

    return { pending: new Promise((resolve) => this.#unanswered.push(() => resolve(wasHeld))) };
  }

  #free(lease: MemoryLease): boolean {
    const wasHeld = this.holdsOf(lease).length === lease.keys.length;
    for (const key of lease.keys) this.#remove(key, lease.owner);

    this.#admitWaiters();
    return wasHeld;
  }

  checkIsUp(): void {
    if (this.#isDown) throw outage();
  }

  #checkRequest({ terms, scope }: Request): void {
    terms.signal?.throwIfAborted();
    scope.checkIsOpen();
    this.checkIsUp();
  }

  #wait(lease: MemoryLease): Promise<void> {
    const { scope, terms } = lease.request;
    const { signal, wait } = terms;

    return new Promise((resolve, reject) => {
      const waiter: Waiter = {
        lease,
        index: 0,
        admit: () => {
          leave();
          resolve();
        },
        stop: (reason) => {
          if (!this.#queue.has(waiter)) return;
          leave();
          reject(reason);

          // Not at once: those behind it may be about to be stopped for the same reason.
          queueMicrotask(() => this.#admitWaiters());
        },
      };

      const timeout = later(wait, () => waiter.stop(lease.refusal())).ref();
      const unwatch = signal && onAbort(signal, () => waiter.stop(signal.reason));
      const leave = (): void => {
        this.#queue.delete(waiter);
        scope.leave(waiter);
        clearTimeout(timeout);
        unwatch?.();
      };

      scope.enter(waiter);
      this.#queue.add(waiter);
      this.#admitWaiters();
      if (wait === 0) waiter.stop(lease.refusal());
    });
  }

  /** Nobody overtakes an earlier waiter for the same key. */
  #admitWaiters(): void {
    const awaited = new Set<string>();

    for (const { lease, admit } of this.#queue) {
      if (lease.keys.every((key) => !awaited.has(key) && this.#hasRoom(key, lease))) {
        this.#grant(lease);
        admit();
      } else {
        for (const key of lease.keys) awaited.add(key);
      }
    }
  }

  #hasRoom(key: string, lease: MemoryLease): boolean {
    const leases = [lease, ...this.#holdsAt(key).map((hold) => hold.granted)];
    const permits = leases.reduce((sum, each) => sum + permitsOf(each), 0);
    const allows = (each: Lease): boolean => isShared(each) && permits <= (each.request.terms.limit ?? Infinity);

    return leases.length === 1 || leases.every(allows);
  }

  #grant(lease: MemoryLease): void {
    for (const key of lease.keys) {
      const owners = this.#holds.get(key) ?? new Map<string, Hold>();
      this.#holds.set(key, owners.set(lease.owner, { granted: lease, end: 0 }));
    }

    lease.fence = ++this.#lastToken;
    lease.grantedAt = now();
    lease.deadline = this.renew(lease, lease.request.terms.ttl)!;
  }

  #holdsAt(key: string): Hold[] {
    return [...(this.#holds.get(key)?.values() ?? [])];
  }

  #remove(key: string, owner: string): void {
    const owners = this.#holds.get(key);
    clearTimeout(owners?.get(owner)?.expiry);

    owners?.delete(owner);
    if (owners?.size === 0) this.#holds.delete(key);
  }
}

class MemoryLease extends Lease {
  readonly keys: string[];
  readonly #store: MemoryStore;

  constructor(store: MemoryStore, request: Request, owner: string) {
    super(request, owner);
    this.keys = request.keys.map(bytesOf);
    this.#store = store;
  }

  attach(keeper: Keeper): void {
    for (const hold of this.#store.holdsOf(this)) hold.keeper = keeper;
  }

  async renew(isWanted: () => boolean): Promise<Renewed> {
    return isWanted() ? this.#store.renew(this, this.request.terms.ttl) : this.deadline;
  }

  renewInBackground(isWanted: () => boolean): Promise<Renewed> {
    return this.renew(isWanted);
  }

  async guard([command, ...args]: Arg[]): Promise<unknown> {
    this.#store.checkIsUp();
    if (this.#store.holdsOf(this).length === 0) throw new Error("NOTHELD this owner does not hold the lock");

    return this.#store.runGuarded(`${command}`, ...args);
  }

  protected async free(): Promise<Freed> {
    return this.#store.release(this);
  }
}
