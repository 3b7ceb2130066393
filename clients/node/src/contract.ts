/**
 * Reads the replies that docs/commands.md names. Every other reply is an error: a client that the program has put into
 * MULTI answers QUEUED, which is neither a grant nor a refusal.
 */
import { UnexpectedReplyError } from "./errors.js";

/** A whole number from 0. Depending on the client's settings, it arrives as a number, as text or as a Buffer. */
export function countIn(reply: unknown): number {
  const count = typeof reply === "number" || Array.isArray(reply) ? reply : parseDigits(String(reply));
  if (typeof count !== "number" || !Number.isSafeInteger(count) || count < 0) throw new UnexpectedReplyError(reply);
  return count;
}

const parseDigits = (text: string): number => (/^\d+$/.test(text) ? Number(text) : Number.NaN);

/** A fencing token. */
export function tokenIn(reply: unknown): number {
  const token = countIn(reply);
  if (token === 0) throw new UnexpectedReplyError(reply);
  return token;
}

/** In the reply for several keys, one that was overwritten may have an error. */
export const isHeld = (reply: unknown): boolean => reply !== null && !(reply instanceof Error);

/** An array, which must have `length` elements if that is given. */
export function listIn(reply: unknown, length?: number): unknown[] {
  if (!Array.isArray(reply) || reply.length !== (length ?? reply.length)) throw new UnexpectedReplyError(reply);
  return reply;
}

/** A map. It arrives as a flat array in RESP2, and as an object or a Map in RESP3. */
export function fieldsIn(reply: unknown): Record<string, unknown> {
  if (reply instanceof Map) return Object.fromEntries(reply);
  if (Array.isArray(reply))
    return Object.fromEntries(reply.flatMap((name, at) => (at % 2 ? [] : [[name, reply[at + 1]]])));
  if (typeof reply !== "object" || reply === null || Buffer.isBuffer(reply)) throw new UnexpectedReplyError(reply);
  return reply as Record<string, unknown>;
}
