import type { Driver } from "./drivers/driver.js";
import { type IoRedis, ioredisDriver } from "./drivers/ioredis.js";
import { type NodeRedis, nodeRedisDriver } from "./drivers/node-redis.js";
import { FOR_TESTS } from "./errors.js";

/**
 * The client that your program has: `Redis` or `Cluster` of ioredis, or what `createClient`, `createCluster` or
 * `createSentinel` of node-redis returns. A derived client, as from `withAbortSignal`, stands for its origin.
 */
export interface Client {
  duplicate(...options: never[]): unknown;
}

/**
 * The client that this one was derived from, or else itself. `withCommandOptions` and `withAbortSignal` of node-redis
 * return an object that inherits from the client, and has only other options. Programs make one for each request.
 */
export function originOf(client: Client): Client {
  if (typeof client !== "object" || client === null || !Object.hasOwn(client, "_commandOptions")) return client;

  const parent = Object.getPrototypeOf(client);
  const isClass = parent === null || Object.hasOwn(parent, "constructor");
  return isClass ? client : originOf(parent);
}

/** Recognizes the library by the client's methods, so that this package imports neither library. */
export function driverOf(client: Client): Driver {
  const has = (method: string): boolean => typeof (client as unknown as Record<string, unknown>)[method] === "function";

  if (typeof client === "object" && client !== null) {
    // An automatic mock has all methods, but no options.
    if (has("duplicate") && has("call") && "options" in client) return ioredisDriver(client as unknown as IoRedis);

    // A pool of node-redis has none of these.
    if (has("sendCommand") && (has("unref") || has("nodeClient") || has("getMasterNode"))) {
      if (!has("destroy")) throw new TypeError("client must be of node-redis 5 or later: version 4 is not supported");
      return nodeRedisDriver(client as unknown as NodeRedis);
    }
  }

  throw new TypeError(
    `client must be one Redis or Cluster of ioredis, or createClient, createCluster or createSentinel of node-redis 5 or later. ${FOR_TESTS}`,
  );
}
