/**
 * Checks the function that a program gives to `using`.
 *
 * Calling a generator function runs none of its body. That runs when the caller iterates, so after the release.
 */
import { types } from "node:util";
import { wrongType } from "./errors.js";

const generatorError = (): TypeError =>
  new TypeError(
    "using() can't run a generator, whose body would run after the release: iterate it in an async function",
  );

/** Throws unless `work` can run under a lock. `name` and `call` describe the argument in the error. */
export function checkWork(name: string, call: string, work: unknown): void {
  if (typeof work !== "function") throw wrongType(name, `a function, as in ${call}`, work);
  if (types.isGeneratorFunction(work)) throw generatorError();
}

/**
 * Calls `work`. Only its result shows a generator function that is bound or wrapped, as in `() => rows(id)`.
 * An async function may resolve with a generator, for example over the data that it has read under the lock.
 */
export function runWork<Argument, Result>(work: (argument: Argument) => Result, argument: Argument): Result {
  const result = work(argument);
  if (types.isGeneratorObject(result)) throw generatorError();

  return result;
}
