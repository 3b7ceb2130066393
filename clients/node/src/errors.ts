import { inspect } from "node:util";

/** The lock was not granted in time: somebody else holds it, or the server makes no new holders now (see `cause`). */
export class LockNotGrantedError extends Error {
  override readonly name = "LockNotGrantedError";
}

/** The lock is no longer held: its lease is over, or the server says that this holder does not hold it. */
export class LockLostError extends Error {
  override readonly name = "LockLostError";
}

/** The server, or the link to it, did not answer in time. */
export class NoAnswerError extends Error {
  override readonly name = "NoAnswerError";
}

/** The error for an argument of the wrong type. It shows no object, since a client has its password in it. */
export function wrongType(name: string, right: string, value: unknown): TypeError {
  return new TypeError(`${name} must be ${right}, not ${inspect(value, { depth: -1, maxStringLength: 40 })}`);
}

/** Adds the cause and the cure to the error of a server that knows no LOCK command. */
export function explained(error: unknown): unknown {
  const unknown = /^ERR unknown command .LOCK\.\w+./i.exec(String((error as Error)?.message));
  const cure = 'Build it from the source of redislock: see "What it needs" in the README of redislock-client';
  return unknown ? new Error(`${unknown[0]}: the server lacks the redislock module. ${cure}`, { cause: error }) : error;
}

/** The code at the start of a server's error, such as `WRONGTYPE`; nothing for an error of the connection. */
export const codeOf = (error: unknown): string | undefined =>
  /^[A-Z]{3,}(?= )/.exec(String((error as Error)?.message))?.[0];

// The server can't serve now, or another one has to: it granted nothing, and may do so soon. REPLACED comes when an
// older request for the same lock reaches the server late.
const PASSING = new RegExp(
  "^(MOVED|ASK|TRYAGAIN|CLUSTERDOWN|UNBLOCKED|REPLACED|" +
    "LOADING|BUSY|READONLY|MASTERDOWN|NOREPLICAS|MISCONF|OOM|QUEUEFULL|QUARANTINE)$",
);

/** Whether it makes sense to ask again: after every error but the server's word that the request is wrong. */
export function mayPass(error: unknown): boolean {
  const code = codeOf(error);
  return code === undefined || PASSING.test(code);
}
