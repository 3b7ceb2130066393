import { type ChildProcess, spawn } from "node:child_process";
import { createInterface } from "node:readline";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import type { Orders, Recipe } from "./holder-program.js";

/** A process that holds locks, and whose event loop runs only while it carries out an order. */
export class BlockedHolder {
  readonly #process: ChildProcess;
  readonly #results: AsyncIterator<string>;

  constructor(t: TestContext, { flags = [] as string[], env = {} } = {}) {
    this.#process = spawn(process.execPath, [...flags, `${import.meta.dirname}/holder-program.js`], {
      env: { ...process.env, ...env },
      stdio: ["pipe", "pipe", "inherit"],
    });
    this.#results = createInterface(this.#process.stdout!)[Symbol.asyncIterator]();
    t.after(() => this.#process.kill("SIGKILL"));
  }

  async order<Name extends keyof Orders>(
    name: Name,
    ...args: Parameters<Orders[Name]>
  ): Promise<Awaited<ReturnType<Orders[Name]>>> {
    this.#process.stdin!.write(`${JSON.stringify([name, ...args])}\n`);

    const { done, value } = await this.#results.next();
    if (done) throw new Error(`the holder has ended during the order ${name}`);
    return JSON.parse(value);
  }

  /** Opens each client, and then takes the key of the client's name with it. */
  async lockWithEach(recipes: Record<string, Recipe>, ttl: number): Promise<void> {
    for (const [name, recipe] of Object.entries(recipes)) await this.order("open", name, recipe);
    for (const name of Object.keys(recipes)) await this.order("acquire", name, name, { ttl });
  }

  /** Stays blocked until a lease that nobody renews has expired, and resolves with the losses. */
  async lossesAfter(ttl: number): Promise<Record<string, string>> {
    await sleep(1.05 * ttl);
    return this.order("losses");
  }
}
