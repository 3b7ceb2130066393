import { uptime } from "node:os";
import { performance } from "node:perf_hooks";
import timers from "node:timers";
import { NoAnswerError } from "./errors.js";

/** How long a server may take to answer a command that does not block, in milliseconds. */
export const ANSWER_TIME = 5000;
/** For how long a call that does not wait for a lock is repeated after transient errors, in milliseconds. */
export const RETRY_TIME = 5000;
/** A server that is silent for this many milliseconds may have been replaced. */
export const SUSPICION_TIME = 1000;

/** Node.js runs a longer timer at once. */
export const LONGEST_TIMER = 2 ** 31 - 1;

/** A test's fake clock does not replace these copies. The server's leases run in real time. */
export const realTimers = { ...timers };
const monotonic: () => number = (Object.getPrototypeOf(performance).now ?? performance.now).bind(performance);

// Node's monotonic clock stands still while the machine sleeps, and the server's does not. The wall clock tells that
// something happened. Somebody may just have set it, so the uptime has the say, which may count in whole seconds.
const boot = (): number => uptime() * 1000 - monotonic();
const known = boot();
let [seen, slept] = [Date.now() - monotonic(), 0];

/** Milliseconds on a clock that nobody can set, and that goes on while the process or the machine is suspended. */
export function now(): number {
  const steady = monotonic();
  const wall = Date.now() - steady;
  if (Math.abs(wall - seen) > 500) {
    seen = wall;
    const more = boot() - known;
    if (more > 1000) slept = Math.max(slept, more + 1000);
  }
  return steady + slept;
}

/** What may be relied on of a lease: less a hundredth and 2 ms, for clocks that run at different rates. */
export const validity = (ttl: number): number => ttl * 0.99 - 2;

/** Stops a timer. */
export type Cancel = () => void;

/** The time by which a store's leases run. */
export interface Clock {
  now(): number;
  /** Starts a timer. By default it does not keep the process alive. */
  later(ms: number, run: () => void, options?: { keepsProcessAlive: boolean }): Cancel;
}

/** Makes `later` from the timers that `source` has at each call. */
export function laterBy(source: Pick<typeof timers, "setTimeout" | "clearTimeout">): Clock["later"] {
  return (ms, run, options) => {
    const { setTimeout, clearTimeout } = source;
    const timer = setTimeout(run, Math.min(ms, LONGEST_TIMER));

    // A fake timer may be a number.
    if (!options?.keepsProcessAlive) timer.unref?.();
    return () => clearTimeout(timer);
  };
}

export const later = laterBy(realTimers);
export const realClock: Clock = { now, later };

/** A step of `laterInSteps` may be this part of the time that has passed. */
const STEP_GROWTH = 1 / 20;

interface Steps {
  /** The length of the first timers, in milliseconds. */
  step: number;
  keepsProcessAlive?: boolean;
  /** It is asked after each step, and cancels the rest by returning true. */
  isObsolete?: () => boolean;
}

/**
 * The same as `clock.later`, but with short timers. Jest's `runOnlyPendingTimers` advances the clock to the last pending
 * timer, so a single timer of a day would make a whole day pass. The timers grow slowly, since Vitest's `runAllTimers`
 * gives up after 10,000 of them.
 */
export function laterInSteps(clock: Clock, ms: number, run: () => void, steps: Steps): Cancel {
  const { step, keepsProcessAlive = false, isObsolete } = steps;
  let timers: Cancel[] = [];

  function countDown(left: number): void {
    const length = Math.min(left, Math.max(step, Math.ceil((ms - left) * STEP_GROWTH)), LONGEST_TIMER);
    const began = clock.now();
    let halfway: number | undefined;

    function endStep(): void {
      if (isObsolete?.()) return;

      // node:test jumps to the end of a tick before it runs any timer, so both of ours see the same date, and the whole
      // jump counts. Otherwise the date does not count, since a test may have set it to another year.
      const hasJumped = clock.now() === halfway;
      const passed = hasJumped ? Math.max(length, clock.now() - began) : length;

      if (passed < left) countDown(left - passed);
      else run();
    }

    timers = [
      clock.later(length / 2, () => (halfway = clock.now())),
      clock.later(length, endStep, { keepsProcessAlive }),
    ];
  }

  countDown(ms);
  return () => {
    for (const cancel of timers) cancel();
  };
}

/** A pause before the next try: longer the more there were, and never the same for two clients. */
export const backoff = (tries: number, longest = Infinity): Promise<void> =>
  new Promise((resolve) => void later(Math.min(longest, Math.random() * Math.min(1000, 50 * 2 ** tries)), resolve));

/** Resolves after the promises that are settled now have run all their callbacks. */
export const nextIteration = (): Promise<void> => new Promise((resolve) => realTimers.setImmediate(resolve));

interface Limit {
  /** Undefined once it has its answer. */
  work?: Promise<unknown>;
  ms: number;
  keepsProcessAlive: boolean;
  fail(error: unknown): void;
}

// Most answers come within a millisecond, and a timer for each would cost more than all the rest of a lock. So one
// timer starts the timers of those that are still missing.
const unstarted: Limit[] = [];

function startTimers(): void {
  for (const { work, ms, keepsProcessAlive, fail } of unstarted.splice(0)) {
    if (!work) continue;

    // After the event loop was blocked, timers come before replies that have long arrived: those are read first.
    let last: NodeJS.Immediate;
    const expire = () => (last = realTimers.setImmediate(fail, new NoAnswerError(`no answer within ${ms} ms`)));
    const cancel = later(ms, expire, { keepsProcessAlive });

    const stop = (): void => {
      cancel();
      realTimers.clearImmediate(last);
    };
    work.then(stop, stop);
  }
}

interface WithinOptions {
  /** Every error passes through this function. */
  explain?: (error: unknown) => unknown;
  /** Default: true. */
  keepsProcessAlive?: boolean;
}

/** The outcome of `work`, or a NoAnswerError at the time `end`, which may be Infinity. */
export const until = <T>(work: Promise<T>, end: number): Promise<T> =>
  end === Infinity ? work : within(work, Math.max(0, Math.ceil(end - now())));

/** The outcome of `work`, or a NoAnswerError if it takes longer than about `ms`. */
export function within<T>(work: Promise<T>, ms: number, options?: WithinOptions): Promise<T> {
  return new Promise((resolve, reject) => {
    const explain = options?.explain;
    const fail = (error: unknown): void => reject(explain ? explain(error) : error);
    const limit: Limit = { work, ms, keepsProcessAlive: options?.keepsProcessAlive ?? true, fail };
    if (unstarted.push(limit) === 1) realTimers.setTimeout(startTimers, 10);

    work.then((answer) => {
      // Nearly always it is the last one, and then nothing of it has to stay in memory.
      if (unstarted.length > 1 && unstarted.at(-1) === limit) unstarted.pop();
      limit.work = undefined;
      resolve(answer);
    }, fail);
  });
}
