/** The outcome of `work`, unless `signal` aborts. */
export function unless<T>(signal: AbortSignal | undefined, work: Promise<T>): Promise<T> {
  if (!signal) return work;
  return new Promise((resolve, reject) => {
    const abort = (): void => reject(signal.reason);
    signal.addEventListener("abort", abort);
    work.then(resolve, reject).then(() => signal.removeEventListener("abort", abort));
    if (signal.aborted) abort();
  });
}

/** A timer sends the event, and is late when the process was busy or stopped. So each look at `signal` asks anew. */
export function askingFor(loss: () => Error | undefined, signal: AbortSignal): AbortSignal {
  const throwIfAborted = (): void => {
    if (loss()) throw loss();
  };
  return Object.defineProperties(signal, {
    aborted: { get: () => loss() !== undefined },
    reason: { get: loss },
    throwIfAborted: { value: throwIfAborted },
  });
}
