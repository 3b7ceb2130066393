// What the setting `replicas` costs a Node.js program that shares one connection: `node shared.mjs WAIT PORT...`.
// Fifty tasks take and release free locks, while another one sends GET. For each port, it prints a line with the locks a
// second and the microseconds of a GET, both as medians. price.py starts it in the folder that has the packages.
import { Redis } from "ioredis";
import { Locks } from "redislock-client";

const TASKS = 50;
const ROUND_MILLISECONDS = 500;
// The servers take turns, so that a change in the machine's speed hits them alike. In the first rounds, V8 still compiles.
const WARM_UP_ROUNDS = 4;
const ROUNDS = 11;

const [wait, ...ports] = process.argv.slice(2).map(Number);

const median = (numbers) => numbers.toSorted((one, other) => one - other)[Math.floor(numbers.length / 2)];

async function playRound({ client, locks }) {
  const began = performance.now();
  const end = began + ROUND_MILLISECONDS;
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

  return { rate: (grants * 1000) / (performance.now() - began), latency: median(latencies) };
}

const servers = ports.map((port) => {
  const client = new Redis(port, "127.0.0.1");
  return { client, locks: new Locks(client, { wait }), rounds: [] };
});

for (let round = 0; round < WARM_UP_ROUNDS + ROUNDS; round++) {
  for (const server of servers) server.rounds.push(await playRound(server));
}

for (const { client, locks, rounds } of servers) {
  const measured = rounds.slice(WARM_UP_ROUNDS);
  console.log(median(measured.map(({ rate }) => rate)), median(measured.map(({ latency }) => latency)));

  await locks.close();
  client.disconnect();
}
