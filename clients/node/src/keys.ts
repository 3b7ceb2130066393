import { isAnyArrayBuffer, isStringObject, isUint8Array } from "node:util/types";
import type { Arg } from "./drivers/driver.js";
import { wrongType } from "./errors.js";

/** The most keys that one command takes. */
export const MOST_KEYS = 1024;

/** The name that the program's other commands would give this key. */
export function prefixed(prefix: Arg, key: Arg): Arg {
  if (typeof key === "string" && typeof prefix === "string") return prefix + key;
  if (typeof key !== "string" && ![isUint8Array, isAnyArrayBuffer, isStringObject].some((is) => is(key))) {
    throw wrongType("key", 'one string or Buffer, as in acquire("orders:42", { ttl: 5000 })', key);
  }
  return Buffer.concat([prefix, key].map((part) => Buffer.from(part as string)));
}

/** The same for several keys, each of them once. */
export function allPrefixed(prefix: Arg, keys: readonly Arg[]): Arg[] {
  const names = keys.map((key) => prefixed(prefix, key));
  return [...new Map(names.map((name) => [bytesOf(name), name])).values()];
}

/** Text that is equal for two keys with the same bytes. */
export const bytesOf = (key: Arg): string => Buffer.from(key as string).toString("latin1");
