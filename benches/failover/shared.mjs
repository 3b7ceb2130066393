// What the setting `replicas` costs a Node.js program that shares one connection: `node shared.mjs PORT WAIT`.
// Fifty tasks take and release free locks, while another one sends GET. Prints the locks a second, and the median
// microseconds of a GET. price.py starts it in the folder that has the packages.
import { Redis } from "ioredis";
import { Locks } from "redislock-client";

const TASKS = 50;
const SECONDS = 2;

const [port, wait] = process.argv.slice(2).map(Number);
const client = new Redis(port, "127.0.0.1");
const locks = new Locks(client, { wait });
await client.ping();

const end = performance.now() + SECONDS * 1000;
const latencies = [];
let grants = 0;

async function lockRepeatedly(key) {
  while (performance.now() < end) {
    const lock = await locks.acquire(key);
    await lock.release();
    grants += 1;
  }
}

async function readRepeatedly() {
  while (performance.now() < end) {
    const start = performance.now();
    await client.get("other");
    latencies.push((performance.now() - start) * 1000);
  }
}

const tasks = Array.from({ length: TASKS }, (_, number) => lockRepeatedly(`job:${number}`));
await Promise.all([...tasks, readRepeatedly()]);

latencies.sort((one, other) => one - other);
console.log(grants / SECONDS, latencies[Math.floor(latencies.length / 2)]);

await locks.close();
client.disconnect();
