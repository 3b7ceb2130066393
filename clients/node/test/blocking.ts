/** Blocks the event loop, as `execSync` does. */

/** On a busy machine, the thread still has over two seconds to start and to renew. */
export const TTL = 4000;

export function block(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

export const blockBeyondTtl = (): void => block(1.1 * TTL);
