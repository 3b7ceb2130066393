/**
 * Renews leases while the event loop is blocked, as by `execSync` or a long computation.
 *
 * A blocked loop can't ask for help. So each renewed lease has a note in shared memory from its grant on, and the loop
 * writes a heartbeat there. If a renewal is overdue and the heartbeat has stopped, a thread sends that renewal.
 *
 * The thread's connection lacks the client's hooks, and may see other keys. So it only prolongs, with GT, and only the
 * lease's own token counts. The loop alone decides that a lock is lost.
 */
import { Worker } from "node:worker_threads";
import { outsideContext } from "../context.js";
import { type Endpoint, ignore } from "../drivers/driver.js";
import type { Lease, Watch } from "../lease.js";
import { now, realTimers, validity } from "../time.js";
import { freeAddressSpace } from "./address-space.js";
import { PROGRAM } from "./program.js";
import { SharedTime, Slot } from "./shared-memory.js";
import type { Message, Start } from "./thread.js";

// These times are milliseconds.
const HEARTBEAT_INTERVAL = 100;
const REVIEW_INTERVAL = 1000;
/** The first thread ends after this time without a lease. Jest loads the package anew for each file of tests. */
const FIRST_IDLE_TIME = 3000;
/** A program that needs a second thread takes a lock now and then, and should not pay for a start each time. */
const LATER_IDLE_TIME = 300_000;
/** The pause after a thread could not be started. */
const START_PAUSE = 60_000;

/** With these limits, the thread reserves about 400 MB of address space. V8's defaults would double that. */
const RESOURCE_LIMITS = { codeRangeSizeMb: 4, maxYoungGenerationSizeMb: 2, stackSizeMb: 1 };
/** In bytes. The thread leaves at least half of the free address space to the program. */
const NEEDED_ADDRESS_SPACE = 800 * 2 ** 20;
/** In bytes. It fits most leases, so that they can use each other's slots. */
const SMALLEST_SLOT = 512;
/** Each review retires this part of the free slots, so that a burst does not keep its memory. */
const RETIRED_PART = 1 / 10;

/** A lease in a server. */
interface Watchable extends Lease {
  /** Whether the program has closed its client. */
  readonly isClientClosed: boolean;
  /** The way to the lease's server, if it is known now. It stays the same object until it changes. */
  readonly endpoint: Endpoint | undefined;
}

/** A lease and its note. */
class SlotWatch implements Watch {
  /** Its index among the watches of the stand-in. A Set would allocate memory for every lock. */
  index = 0;
  endpoint?: Endpoint;

  constructor(
    readonly standIn: StandIn,
    readonly lease: Watchable,
    readonly slot: Slot,
  ) {}

  applyRenewal(): void {
    const { lease } = this;
    const askedAt = this.slot.reportedRenewal();
    if (askedAt !== undefined) lease.deadline = Math.max(lease.deadline, askedAt + validity(lease.request.terms.ttl));
  }

  update(): void {
    this.applyRenewal();
    this.slot.clear();
    this.write(this.currentEndpoint());
  }

  end(): void {
    this.slot.clear();
    this.standIn.remove(this);
  }

  /** A long block often breaks the client's connection, and the next may follow at once. So the last endpoint stays. */
  currentEndpoint(): Endpoint | undefined {
    return this.lease.isClientClosed ? undefined : (this.lease.endpoint ?? this.endpoint);
  }

  write(endpoint: Endpoint | undefined): void {
    const { fence, deadline, holdEnd, owner, request } = this.lease;
    const { keys, terms } = request;
    const renewedAt = deadline - validity(terms.ttl);

    this.endpoint = endpoint;
    this.slot.write({ endpoint: this.standIn.idOf(endpoint), fence, ttl: terms.ttl, renewedAt, holdEnd, owner, keys });
  }
}

/** The loop's side of one thread. Neither the thread nor the timers keep the process alive. */
class StandIn {
  hasEnded = false;
  readonly #heartbeat = new SharedTime();
  readonly #worker: Worker;
  readonly #timers: NodeJS.Timeout[];
  readonly #watches: SlotWatch[] = [];
  readonly #freeSlots: Slot[] = [];
  readonly #endpointIds = new Map<Endpoint, number>();
  #lastEndpointId = 0;
  #wasUsed = false;
  #idleFor = 0;

  constructor(readonly idleTime: number) {
    const beat = (): void => this.#heartbeat.write(now());
    beat();

    this.#worker = startThread({ heartbeat: this.#heartbeat.memory, interval: HEARTBEAT_INTERVAL });
    this.#timers = [
      realTimers.setInterval(beat, HEARTBEAT_INTERVAL).unref(),
      realTimers.setInterval(() => this.#review(), REVIEW_INTERVAL).unref(),
    ];
  }

  watch(lease: Watchable, endpoint: Endpoint): Watch {
    const slot = this.#takeSlot(Slot.sizeFor(lease.owner, lease.request.keys));
    const watch = new SlotWatch(this, lease, slot);

    watch.index = this.#watches.push(watch) - 1;
    watch.write(endpoint);
    return watch;
  }

  remove(watch: SlotWatch): void {
    const last = this.#watches.pop()!;
    if (last !== watch) {
      last.index = watch.index;
      this.#watches[last.index] = last;
    }

    this.#freeSlots.push(watch.slot);
    this.#wasUsed = true;
  }

  /** The number by which the thread knows an endpoint. It never knows 0. */
  idOf(endpoint: Endpoint | undefined): number {
    if (!endpoint) return 0;

    return this.#endpointIds.get(endpoint) ?? this.#introduce(endpoint);
  }

  /** Follows failovers, moved slots, new passwords and closed clients. */
  updateEndpoints(): void {
    const unused = new Map(this.#endpointIds);

    for (const watch of this.#watches) {
      if (watch.currentEndpoint() !== watch.endpoint) watch.update();
      if (watch.endpoint) unused.delete(watch.endpoint);
    }

    for (const [endpoint, id] of unused) {
      this.#endpointIds.delete(endpoint);
      this.#send({ id });
    }
  }

  #introduce(endpoint: Endpoint): number {
    const id = ++this.#lastEndpointId;
    this.#endpointIds.set(endpoint, id);

    try {
      this.#send({ id, endpoint });
    } catch {
      // An option such as `checkServerIdentity` can't be copied. Without it, the password could reach a server that the
      // program would reject. So only the loop renews these leases.
    }
    return id;
  }

  #takeSlot(size: number): Slot {
    const free = this.#freeSlots.pop();
    if (free && free.size >= size) return free;
    free?.retire();

    const slot = new Slot(new SharedArrayBuffer(Math.max(size, SMALLEST_SLOT)));
    this.#send({ slot: slot.memory });
    return slot;
  }

  #send(message: Message): void {
    this.#worker.postMessage(message);
  }

  #review(): void {
    this.updateEndpoints();

    const surplus = Math.floor(RETIRED_PART * this.#freeSlots.length);
    for (const slot of this.#freeSlots.splice(0, surplus)) slot.retire();

    const isIdle = !this.#wasUsed && this.#watches.length === 0;
    this.#idleFor = isIdle ? this.#idleFor + REVIEW_INTERVAL : 0;
    this.#wasUsed = false;
    if (this.#idleFor >= this.idleTime) this.#end();
  }

  #end(): void {
    this.hasEnded = true;
    for (const timer of this.#timers) realTimers.clearInterval(timer);
    this.#worker.terminate();
  }
}

function startThread(workerData: Start): Worker {
  // If V8 can't reserve its address space, it aborts the whole process.
  if (freeAddressSpace() < NEEDED_ADDRESS_SPACE) throw new Error("too little address space for a thread");

  const worker = new Worker(PROGRAM, {
    eval: true,
    workerData,
    resourceLimits: RESOURCE_LIMITS,
    // The program's preloads and tracers stay out of the thread. They come with its arguments, or with NODE_OPTIONS.
    execArgv: [],
    env: { NODE_TLS_REJECT_UNAUTHORIZED: process.env.NODE_TLS_REJECT_UNAUTHORIZED ?? "1" },
    // Otherwise Node.js pipes them into those of the program.
    stdout: true,
    stderr: true,
  });

  worker.on("error", ignore).unref();
  return worker;
}

let standIn: StandIn | undefined;
let nextStart = 0;

/** The stand-in, which is started if need be. Undefined if this process can't have a thread. */
function running(): StandIn | undefined {
  if (standIn && !standIn.hasEnded) return standIn;
  if (now() < nextStart) return undefined;

  try {
    standIn = outsideContext(() => new StandIn(standIn ? LATER_IDLE_TIME : FIRST_IDLE_TIME));
    return standIn;
  } catch {
    // The permission model forbids threads, for example. The loop still renews its leases.
    nextStart = now() + START_PAUSE;
    return undefined;
  }
}

/** Lets the thread renew a lease whenever the loop is blocked. Undefined if it can't. */
export function watchLease(lease: Watchable): Watch | undefined {
  const { endpoint } = lease;
  return endpoint && running()?.watch(lease, endpoint);
}

/** Call this when a client is closed. The loop may block before the next review. */
export function updateEndpoints(): void {
  standIn?.updateEndpoints();
}
