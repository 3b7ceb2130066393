/** Tracers and hooks find their request through AsyncLocalStorage, so each command must run in the right context. */
import { AsyncResource } from "node:async_hooks";

const NAME = "redislock";

/** Jest's `--detectOpenHandles` reports each live resource, unless it says that it keeps no process alive. */
class UnrefResource extends AsyncResource {
  hasRef(): boolean {
    return false;
  }
}

const atImport = new UnrefResource(NAME);

/** Returns a function that runs `work` in the context of this call, whoever calls it later. */
export function inThisContext<T>(work: () => T): () => T {
  const context = new AsyncResource(NAME);
  return () => context.runInAsyncScope(work);
}

/** Runs `work` outside the caller's context. It is for connections that serve all callers and outlive this one. */
export const outsideContext = <T>(work: () => T): T => atImport.runInAsyncScope(work);
