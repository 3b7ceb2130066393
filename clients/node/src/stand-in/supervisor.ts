import { Worker } from "node:worker_threads";
import { outsideContext } from "../context.js";
import { messageOf } from "../errors.js";
import { now, realTimers } from "../time.js";
import { freeAddressSpace } from "./address-space.js";
import type { Message, Start } from "./messages.js";
import { PROGRAM } from "./program.js";
import { SharedTime } from "./shared-memory.js";

// These times are milliseconds.
const HEARTBEAT_INTERVAL = 100;
/** The pause after each failure but the first, so that a lasting cause costs little. */
const RESTART_PAUSE = 1000;

/** With these limits, the thread reserves about 400 MB of address space. V8's defaults would double that. */
const RESOURCE_LIMITS = { codeRangeSizeMb: 4, maxYoungGenerationSizeMb: 2, stackSizeMb: 1 };
/** In bytes. The thread leaves at least half of the free address space to the program. */
const NEEDED_ADDRESS_SPACE = 800 * 2 ** 20;

/** Runs the thread and the loop's heartbeat, and replaces a thread that has failed. Neither keeps the process alive. */
export class Supervisor {
  readonly #onStart: () => void;
  #running?: { worker: Worker; heartbeats: NodeJS.Timeout };
  /** The message of the latest failure. */
  #failure?: string;
  #nextStart = 0;

  /** @param onStart It is called for each new thread, which has got no message yet. */
  constructor(onStart: () => void) {
    this.#onStart = onStart;
  }

  /** Why no thread runs, if one was wanted. It completes the sentence "The worker thread ...". */
  get obstacle(): string | undefined {
    return this.#failure && !this.#running ? `could not run (${this.#failure})` : undefined;
  }

  /** Starts a thread if none runs, unless one has failed a moment ago. */
  ensureThread(): void {
    if (this.#running || now() < this.#nextStart) return;

    try {
      outsideContext(() => this.#start());
    } catch (error) {
      // The permission model forbids threads, for example.
      this.#fail(error);
    }
  }

  /** Without a thread, the message is dropped. */
  send(message: Message): void {
    this.#running?.worker.postMessage(message);
  }

  /** Ends the thread, if one runs. */
  stop(): void {
    realTimers.clearInterval(this.#running?.heartbeats);
    this.#running?.worker.terminate();
    this.#running = undefined;
  }

  #start(): void {
    const heartbeat = new SharedTime();
    const beat = (): void => heartbeat.write(now());
    beat();

    const worker = startThread({
      heartbeat: heartbeat.memory,
      interval: HEARTBEAT_INTERVAL,
      hrtime: process.hrtime.bigint(),
      loopTime: now(),
    });

    // A thread can also fail after its constructor has returned, as when the process has no file descriptor left.
    worker.on("error", (error) => {
      if (worker === this.#running?.worker) this.#fail(error);
    });
    worker.unref();

    this.#running = { worker, heartbeats: realTimers.setInterval(beat, HEARTBEAT_INTERVAL).unref() };
    this.#onStart();
  }

  #fail(error: unknown): void {
    this.stop();

    if (this.#failure) this.#nextStart = now() + RESTART_PAUSE;
    this.#failure = messageOf(error);
  }
}

function startThread(workerData: Start): Worker {
  // If V8 can't reserve its address space, it aborts the whole process.
  if (freeAddressSpace() < NEEDED_ADDRESS_SPACE) throw new Error("ulimit -v leaves too little address space");

  const { NODE_TLS_REJECT_UNAUTHORIZED = "1", NODE_EXTRA_CA_CERTS = "" } = process.env;

  return new Worker(PROGRAM, {
    eval: true,
    workerData,
    resourceLimits: RESOURCE_LIMITS,
    // The program's preloads and tracers stay out of the thread. They come with its arguments, or with NODE_OPTIONS.
    execArgv: [],
    env: { NODE_TLS_REJECT_UNAUTHORIZED, NODE_EXTRA_CA_CERTS },
    // Otherwise Node.js pipes them into those of the program.
    stdout: true,
    stderr: true,
  });
}
