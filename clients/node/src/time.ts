import { uptime } from "node:os";
import { performance } from "node:perf_hooks";
import timers from "node:timers";
import { NoAnswerError } from "./errors.js";

const LONGEST_TIMER = 2 ** 31 - 1;

// Node's monotonic clock stands still while the machine sleeps, and the server's does not. The wall clock tells that
// something happened. Somebody may just have set it, so the uptime has the say, which may count in whole seconds.
const boot = (): number => uptime() * 1000 - performance.now();
const known = boot();
let [seen, slept] = [Date.now() - performance.now(), 0];

/** Milliseconds on a clock that nobody can set, and that goes on while the process or the machine is stopped. */
export function now(): number {
  const steady = performance.now();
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

/** A timer that does not keep the process alive. */
export const later = (ms: number, run: () => void): NodeJS.Timeout =>
  setTimeout(run, Math.min(ms, LONGEST_TIMER)).unref();

/** A pause before the next try: longer the more there were, and never the same for two clients. */
export const backoff = (tries: number): Promise<void> =>
  new Promise((resolve) => void later(Math.random() * Math.min(1000, 50 * 2 ** tries), resolve));

// Most answers come within a millisecond, and a timer for each would cost more than all the rest of a lock. So one
// timer starts the timers of those that are still missing. A test's fake clock must not replace it: all depend on it.
const { setTimeout: realTimeout } = timers;
const unstarted: { work?: Promise<unknown>; ms: number; fail(error: unknown): void }[] = [];

function startTimers(): void {
  for (const { work, ms, fail } of unstarted.splice(0)) {
    if (!work) continue;
    // After the event loop was blocked, timers come before replies that have long arrived: those are read first.
    let last: NodeJS.Immediate;
    const timer = setTimeout(() => (last = setImmediate(fail, new NoAnswerError(`no answer within ${ms} ms`))), ms);
    const stop = (): void => {
      clearTimeout(timer);
      clearImmediate(last);
    };
    work.then(stop, stop);
  }
}

/** The outcome of `work`, unless it takes longer than about `ms`. Each error passes through `failed`. */
export function within<T>(work: Promise<T>, ms: number, failed?: (error: unknown) => unknown): Promise<T> {
  return new Promise((resolve, reject) => {
    const limit: (typeof unstarted)[0] = { work, ms, fail: (error) => reject(failed ? failed(error) : error) };
    if (unstarted.push(limit) === 1) realTimeout(startTimers, 10);
    work.then((answer) => {
      // Nearly always it is the last one, and then nothing of it has to stay in memory.
      if (unstarted.length > 1 && unstarted.at(-1) === limit) unstarted.pop();
      limit.work = undefined;
      resolve(answer);
    }, limit.fail);
  });
}
