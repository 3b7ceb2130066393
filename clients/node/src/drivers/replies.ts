/**
 * When a connection breaks, older versions of node-redis may still write a command to it. They then give that command
 * the first reply of the next connection, and each later command the reply of another one. So a refused request could
 * get a grant. Here a reply counts only after an ECHO has come back right on the same connection.
 */
import { randomUUID } from "node:crypto";
import { NoAnswerError } from "../errors.js";

/** The client of node-redis for one server. */
export interface Node {
  isReady: boolean;
  sendCommand(...args: unknown[]): Promise<unknown>;
  once(event: string, listener: () => void): void;
}

const proven = new WeakSet<Node>();
const reconnected = new WeakSet<Node>();

/** Those versions also call a connection ready that broke while it was opened. So after a break, only an ECHO shows that. */
export const isReady = (node: Node): boolean => node.isReady && (proven.has(node) || !reconnected.has(node));

/** Resolves with the reply to what `send` sends to the node, if it can't be the reply to another command. */
export async function ownReply(node: Node, send: () => Promise<unknown>): Promise<unknown> {
  const proof = node.isReady && proven.has(node) ? undefined : prove(node).catch(() => {});
  const reply = await send();
  await proof;
  if (proven.has(node)) return reply;
  throw new NoAnswerError("node-redis has connected again, and may have mixed up its replies");
}

async function prove(node: Node): Promise<void> {
  const word = randomUUID();
  // A server that forbids ECHO names it in the error.
  const forbidden = (error: unknown) => (/\becho\b/i.test(`${error}`) ? word : Promise.reject(error));
  if (`${await node.sendCommand(["ECHO", word]).catch(forbidden)}` !== word) {
    // Only a new connection sets the client right, also for the program's own commands.
    if (node.isReady) await node.sendCommand(["QUIT"]);
  } else if (!proven.has(node)) {
    proven.add(node);
    node.once("connect", () => {
      proven.delete(node);
      reconnected.add(node);
    });
  }
}
