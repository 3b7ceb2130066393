/** Breaks one rule for the Node.js driver, between the package and ioredis. PLANTED is the number of the rule. */
import { createRequire } from "node:module";

const { Redis } = createRequire(process.argv[1])("ioredis");
const seen = new Set();
const isRepeated = (owner) => seen.has(owner) || !seen.add(owner);

// Each fault gets a request's words, a function that sends words, and one that sends them on a new connection.
const fault = {
  // All acquisitions have the same owner.
  1: (words, send) => send(words.with(2, "host/1/program/0123456789abcdef")),
  // A waiter asks for the full lease.
  2: (words, send) => send(words.includes("WAIT") ? words.with(3, "600000") : words),
  // The client relies on a lease for longer than the server keeps it.
  3: (words, send) => send(words[0] === "LOCK.REENTER" ? words.with(3, words[3] / 2) : words),
  // The client takes Null for a renewal.
  4: async (words, send) => (await send(words)) ?? (words[0] === "LOCK.RENEW" ? 1 : null),
  // A request that is sent again counts twice.
  5: (words, send) => send(words.includes("HOLD") ? words.toSpliced(words.indexOf("HOLD"), 2) : words),
  // A waiter leaves the line before it asks again.
  6: async (words, send) => {
    if (words.includes("WAIT") && isRepeated(words[2])) await send(["LOCK.RELEASE", words[1], words[2], "ALL"]);
    return send(words);
  },
  // The release after a cancellation does not end the wait.
  7: (words, send) => send(words.filter((word) => word !== "ALL")),
  // A release is never repeated.
  8: async (words, send) => (words[0] === "LOCK.RELEASE" && isRepeated(words[2]) ? null : send(words)),
  // A guarded write is sent again after its reply was lost.
  9: (words, send, anew) => send(words).catch(() => anew(words)),
}[process.env.PLANTED];

const { call } = Redis.prototype;
// The package takes a shorter way than `call`, unless `call` is wrapped in an async function.
Redis.prototype.call = async function (name, ...args) {
  const request = [name.toUpperCase(), ...args];
  const send = (words) => call.apply(this, words);
  const anew = (words) => call.apply(new Redis(this.options.port, this.options.host), words);
  return request[0].startsWith("LOCK.") ? fault(request.flat(), send, anew) : send(request);
};
