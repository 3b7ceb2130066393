import { isAnyArrayBuffer, isStringObject, isUint8Array } from "node:util/types";
import { type Arg, type Client, type Connection, type Driver, driverOf } from "./clients.js";
import { codeOf, explained, mayPass, NoAnswerError, wrongType } from "./errors.js";
import { origin } from "./origin.js";
import { later, within } from "./time.js";

/** How long a server may take to answer what does not wait, in milliseconds. */
export const ANSWER_TIME = 5000;
/** How long a connection is kept that nobody uses, in milliseconds. */
const IDLE_TIME = 30_000;
/** Proxies and servers close idle connections. So one that has leases sends a PING after so many milliseconds. */
const PING_TIME = 1000;

/** A connection of our own, which nothing else of the program uses. */
export class Line {
  readonly ready: Promise<this>;
  /** What is called when the connection ends: the leases that end with it. */
  readonly #leases = new Set<() => void>();
  isOpen = true;
  /** Whether it did not answer in time, or only as a replica. Then it is only kept for its leases. */
  isSilent = false;
  idle?: NodeJS.Timeout;
  #connection?: Connection;
  #pings?: NodeJS.Timeout;

  constructor(
    driver: Driver,
    readonly home: object,
    readonly database: number | undefined,
    readonly onClose: (line: Line) => void,
  ) {
    this.ready = this.#open(driver);
  }

  async #open(driver: Driver): Promise<this> {
    try {
      this.#connection = driver.connect(this.home, this.database, () => this.#closed());
      await within(this.#connection.ready, ANSWER_TIME);
      // It goes ahead of the first command, and nobody waits for the answer. Who may not do this has no name.
      if (!this.#connection.isNamed) this.#connection.send(["CLIENT", "SETNAME", origin]).catch(() => {});
      return this;
    } catch (error) {
      this.close();
      throw error;
    }
  }

  /** Sends a command. A connection that stays silent for more than `ms` is closed, as soon as no lease ends with it. */
  async ask(command: Arg[], ms = ANSWER_TIME): Promise<unknown> {
    try {
      return await within(this.#connection!.send(command), ms);
    } catch (error) {
      // The program's client may have gone to the new primary: it does so by the same name, or behind a proxy.
      this.isSilent ||= error instanceof NoAnswerError || codeOf(error) === "READONLY";
      this.#closeSilent();
      throw explained(error);
    }
  }

  /** Calls `lose` when the connection ends, and keeps the connection from being idle until then. */
  tie(lose: () => void): void {
    if (this.#leases.size === 0) {
      this.#pings = setInterval(() => this.#connection!.send(["PING"]).catch(() => {}), PING_TIME).unref();
    }
    this.#leases.add(lose);
    if (!this.isOpen) this.#closed();
  }

  /** Forgets a lease that is over. */
  untie(lose: () => void): void {
    this.#leases.delete(lose);
    if (this.#leases.size === 0) clearInterval(this.#pings);
    this.#closeSilent();
  }

  #closeSilent(): void {
    if (this.isSilent && this.#leases.size === 0) this.close();
  }

  close(): void {
    this.#connection?.close();
    this.#closed();
  }

  #closed(): void {
    this.isOpen = false;
    clearInterval(this.#pings);
    this.onClose(this);
    for (const lose of this.#leases) lose();
    this.#leases.clear();
  }
}

/** The way to the servers: the program's own client, and connections that are made after its model. */
export class Link {
  static readonly #links = new WeakMap<Client, Link>();
  readonly driver: Driver;
  readonly #lines = new Set<Line>();
  readonly #idle = new Set<Line>();
  readonly #steady = new Set<Line>();
  #failures = 0;

  private constructor(client: Client) {
    this.driver = driverOf(client);
    this.driver.onClose(() => {
      for (const line of this.#lines) line.close();
    });
  }

  /** One for each client, however many objects lock with it. */
  static of(client: Client): Link {
    const link = Link.#links.get(client) ?? new Link(client);
    Link.#links.set(client, link);
    return link;
  }

  /** The name that the program's other commands would give this key. */
  prefixed(key: Arg): Arg {
    const { prefix } = this.driver;
    if (typeof key === "string" && typeof prefix === "string") return prefix + key;
    if (typeof key !== "string" && ![isUint8Array, isAnyArrayBuffer, isStringObject].some((is) => is(key))) {
      throw wrongType("key", 'one string or Buffer, as in acquire("orders:42", { ttl: 5000 })', key);
    }
    return Buffer.concat([prefix, key].map((part) => Buffer.from(part as string)));
  }

  /** Sends a command by the program's own connection. */
  ask(key: Arg, command: Arg[]): Promise<unknown> {
    return within(this.driver.send(key, command), ANSWER_TIME, this.#failed);
  }

  readonly #failed = (error: unknown): unknown => {
    if (!codeOf(error)) this.#failures++;
    return explained(error);
  };

  /** How often the program's own connection was lost, or did not answer. */
  interruptions(): number {
    return this.driver.interruptions() + this.#failures;
  }

  /** A connection for one command that waits. Whoever takes it gives it back, or closes it. */
  async take(key: Arg): Promise<Line> {
    const [home, database] = await this.#place(key);
    for (const line of this.#idle) {
      if (line.home !== home || line.database !== database) continue;
      this.#idle.delete(line);
      clearTimeout(line.idle);
      return line;
    }
    return this.#open(home, database).ready;
  }

  giveBack(line: Line): void {
    if (!line.isOpen) return;
    this.#idle.add(line);
    line.idle = later(IDLE_TIME, () => line.close());
  }

  /**
   * The one connection for commands that must not be sent twice, and for leases that end with their connection.
   * Each database has its own connection. `known` is the number of the database. Without it, the database is taken that
   * the program uses now.
   */
  async steady(key: Arg, known?: number): Promise<Line> {
    const [home, database] = await this.#place(key, known);
    for (const line of this.#steady) {
      if (line.home === home && line.database === database && !line.isSilent) return line.ready;
    }
    const line = this.#open(home, database);
    this.#steady.add(line);
    return line.ready;
  }

  /** The server that has the key, and the database there. The client's options don't know what SELECT did since. */
  async #place(key: Arg, known?: number): Promise<[object, number | undefined]> {
    const home = await this.driver.home(key);
    if (!home) throw new NoAnswerError("the cluster does not say yet who has the key");
    const database = known ?? this.driver.database(home);
    if (database !== undefined) return [home, database];
    const info = await this.ask(key, ["CLIENT", "INFO"]).catch((error) => {
      if (mayPass(error)) throw error; // who may not ask has the database of the options
    });
    const selected = /\bdb=(\d+)/.exec(String(info))?.[1];
    return [home, selected ? Number(selected) : undefined];
  }

  #open(home: object, database: number | undefined): Line {
    if (!this.driver.isOpen()) throw new NoAnswerError("the client was closed meanwhile");
    const line = new Line(this.driver, home, database, (closed) => {
      this.#lines.delete(closed);
      this.#idle.delete(closed);
      this.#steady.delete(closed);
    });
    this.#lines.add(line);
    return line;
  }
}
