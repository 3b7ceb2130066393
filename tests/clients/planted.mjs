/** Plants a fault between the Node.js package and ioredis. PLANTED is its name, which begins with the rule it breaks. */
import { createRequire } from "node:module";

const { Redis } = createRequire(process.argv[1])("ioredis");

const seen = new Set();
const isRepeated = (owner) => seen.has(owner) || !seen.add(owner);
/** By key: the owner of the latest request. */
const owners = new Map();

async function ignoreFirstKey(words, send) {
  const reply = await send(words);
  return words[0] === "LOCK.MRENEW" ? reply.with(0, reply[1]) : reply;
}

/** Each gets the words of a request, a function that sends words, and one that sends them on a new connection. */
const faults = {
  "1-one-owner-for-all": (words, send) => send(words.with(2, "host/1/program/0123456789abcdef")),

  "2-waits-with-the-full-ttl": (words, send) => send(words.includes("VIA") ? words.with(3, "600000") : words),

  "3-relies-on-a-longer-lease": (words, send) =>
    send(words[0] === "LOCK.REENTER" ? words.with(3, words[3] / 2) : words),

  async "3-overrates-an-outcome"(words, send) {
    const reply = await send(words);
    if (words[0] !== "LOCK.NEXT") return reply;

    for (const outcome of reply[2]) {
      if (outcome[1] === "granted") outcome[4] *= 2;
    }
    return reply;
  },

  // A low token would be a loss again.
  "4-takes-null-for-a-renewal": async (words, send) =>
    (await send(words)) ?? (words[0] === "LOCK.RENEW" ? Number.MAX_SAFE_INTEGER : null),

  "4-ignores-the-first-key": ignoreFirstKey,

  "5-ignores-the-first-key-after-held": ignoreFirstKey,

  "5-gives-up-after-ask": (words, send) =>
    send(words).catch((error) => {
      throw error.message.startsWith("ASK") ? new Error("ERR unknown node") : error;
    }),

  "5-counts-a-repeat-twice": (words, send) =>
    send(words.includes("HOLD") ? words.toSpliced(words.indexOf("HOLD"), 2) : words),

  "5-takes-an-outage-for-a-refusal": (words, send) => send(words).catch(() => null),

  "6-leaves-a-cancelled-wait": (words, send) => send(words.filter((word) => word !== "ALL")),

  "6-never-repeats-a-release": async (words, send) =>
    words[0] === "LOCK.RELEASE" && isRepeated(words[2]) ? null : send(words),

  "6-repeats-a-release-for-the-next-owner"(words, send) {
    const [name, key, owner] = words;
    if (name === "LOCK.REENTER") owners.set(key, owner);

    return send(name === "LOCK.RELEASE" ? words.with(2, owners.get(key)) : words);
  },

  "7-repeats-a-guarded-write": (words, send, sendAnew) => send(words).catch(() => sendAnew(words)),

  "8-never-reclaims": (words, send) =>
    send(words.includes("RECLAIM") ? words.toSpliced(words.indexOf("RECLAIM"), 2) : words),

  "8-reclaims-after-the-deadline": (words, send) => send(words).catch(() => send([...words, "RECLAIM", "1"])),

  // A new connection is in database 0.
  "9-forgets-the-database": (words, _, sendAnew) => sendAnew(words),

  "9-guards-in-another-database": (words, send, sendAnew) => (words[0] === "LOCK.GUARD" ? sendAnew : send)(words),
};

const fault = faults[process.env.PLANTED];
const { call } = Redis.prototype;

// The package takes a shorter way than `call`, unless `call` is wrapped in an async function.
Redis.prototype.call = async function (name, ...args) {
  const request = [name.toUpperCase(), ...args].flat();
  const send = (words) => call.apply(this, words);
  const sendAnew = (words) => call.apply(new Redis(this.options.port, this.options.host), words);

  return request[0].startsWith("LOCK.") ? fault(request, send, sendAnew) : send(request);
};
