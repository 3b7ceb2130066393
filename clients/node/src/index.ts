/**
 * Locks in a Redis server that loads the redislock module.
 * @module
 */
export type { Client } from "./clients.js";
export { LockLostError, LockNotGrantedError, LocksClosedError, LockUnavailableError, NoAnswerError } from "./errors.js";
export type { Holder } from "./holders.js";
export type { Lock } from "./lock.js";
export { type AcquireOptions, Locks } from "./locks.js";
export type { LockOptions, LocksOptions, SentinelOptions } from "./options.js";
export type { LockEvent, Logger } from "./reports.js";
