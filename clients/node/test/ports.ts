/**
 * Ports for the servers of this process.
 *
 * Test files run concurrently, and a client goes on calling a server that its test has stopped. It must not reach another
 * test's server there. So each process has a block of ports to itself, and uses them in turn.
 */
import { once } from "node:events";
import { createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

/** The suites of the other languages have the ports below and above these. */
const FIRST_PORT = 10_400;
const BLOCKS = 4;
const BLOCK_SIZE = 50;

let block: Promise<number> | undefined;
let portsUsed = 0;

/** The next port of this process. One of its earlier servers may still listen there. */
export async function nextPort(): Promise<number> {
  block ??= claimBlock();

  const offset = 1 + (portsUsed % (BLOCK_SIZE - 1));
  portsUsed += 1;

  return (await block) + offset;
}

/** Waits for a free block, and returns its first port. Listening there claims the block until this process ends. */
async function claimBlock(): Promise<number> {
  for (let index = 0; ; index = (index + 1) % BLOCKS) {
    const port = FIRST_PORT + index * BLOCK_SIZE;

    try {
      await once(createServer().listen(port, "127.0.0.1").unref(), "listening");
      return port;
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "EADDRINUSE") throw error;
    }

    await sleep(10);
  }
}
