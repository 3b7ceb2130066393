/** One signal may end thousands of waits, and adding a listener to it takes time for each one that it has. */
const watches = new WeakMap<AbortSignal, { callbacks: Set<() => void>; listener: () => void }>();

/** Calls `callback` when `signal` aborts. Returns the function that ends this. */
export function onAbort(signal: AbortSignal, callback: () => void): () => void {
  if (!watches.has(signal)) {
    const callbacks = new Set<() => void>();
    const listener = (): void => {
      for (const each of callbacks) each();
    };
    watches.set(signal, { callbacks, listener });
    signal.addEventListener("abort", listener);
  }

  const { callbacks, listener } = watches.get(signal)!;
  callbacks.add(callback);

  return () => {
    callbacks.delete(callback);
    if (callbacks.size > 0) return;
    watches.delete(signal);
    signal.removeEventListener("abort", listener);
  };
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
