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
  readonly #connection: Connection;
  /** It closes a connection that is idle, and sends the PINGs of one that is steady. */
  timer?: NodeJS.Timeout;

  /** `silent` means that it did not answer in time, or only as a replica. Then it is only kept for its leases. */
  constructor(
    readonly link: Link,
    readonly home: object,
    readonly database: number | undefined,
    public state: "waiting" | "idle" | "steady" | "silent",
  ) {
    if (!link.driver.isOpen()) throw new NoAnswerError("the client was closed meanwhile");
    this.#connection = link.driver.connect(home, database, () => this.#closed());
    link.lines.add(this);
    this.ready = within(this.#connection.ready, ANSWER_TIME).then(() => {
      // It goes ahead of the first command. Who may not do this has no name.
      if (!this.#connection.isNamed) this.#tell("CLIENT", "SETNAME", origin);
      return this;
    });
    this.ready.catch(() => this.close());
    if (state === "steady") this.timer = setInterval(() => this.#leases.size && this.#tell("PING"), PING_TIME).unref();
  }

  /** Sends a command whose answer nobody waits for. */
  #tell(...command: Arg[]): void {
    this.#connection.send(command).catch(() => {});
  }

  /** Sends a command. A connection that stays silent for more than `ms` is closed, as soon as no lease ends with it. */
  async ask(command: Arg[], ms = ANSWER_TIME): Promise<unknown> {
    try {
      return await within(this.#connection.send(command), ms);
    } catch (error) {
      // The program's client may have gone to the new primary: it does so by the same name, or behind a proxy.
      if (error instanceof NoAnswerError || codeOf(error) === "READONLY") this.state = "silent";
      this.#closeSilent();
      throw explained(error);
    }
  }

  /** Calls `lose` when the connection ends, and keeps the connection from being idle until then. */
  tie(lose: () => void): void {
    if (this.link.lines.has(this)) this.#leases.add(lose);
    else lose();
  }

  /** Forgets a lease that is over. */
  untie(lose: () => void): void {
    this.#leases.delete(lose);
    this.#closeSilent();
  }

  #closeSilent(): void {
    if (this.state === "silent" && this.#leases.size === 0) this.close();
  }

  close(): void {
    this.#connection.close();
    this.#closed();
  }

  #closed(): void {
    this.link.lines.delete(this);
    clearTimeout(this.timer);
    for (const lose of this.#leases) lose();
    this.#leases.clear();
  }
}

/** The way to the servers: the program's own client, and connections that are made after its model. */
export class Link {
  static readonly #links = new WeakMap<Client, Link>();
  readonly driver: Driver;
  /** Our connections that are open. */
  readonly lines = new Set<Line>();
  #failures = 0;

  private constructor(client: Client) {
    this.driver = driverOf(client);
    this.driver.onClose(() => {
      for (const line of this.lines) line.close();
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

  /**
   * A `waiting` connection is for one command that waits. The caller must give it back, or close it.
   * The `steady` one is shared by commands that must not be sent twice, and by leases that end with their connection.
   * Each database has its own. Without the number `known`, the database is taken that the program uses now.
   */
  async line(state: "waiting" | "steady", key: Arg, known?: number): Promise<Line> {
    const home = await this.driver.home(key);
    if (!home) throw new NoAnswerError("the cluster does not say yet who has the key");
    const database = known ?? this.driver.database(home) ?? (await this.#selected(key));
    const usable = state === "waiting" ? "idle" : "steady";
    for (const line of this.lines) {
      if (line.state !== usable || line.home !== home || line.database !== database) continue;
      if (line.state === "idle") clearTimeout(line.timer);
      line.state = state;
      return line.ready;
    }
    return new Line(this, home, database, state).ready;
  }

  giveBack(line: Line): void {
    if (!this.lines.has(line)) return;
    line.state = "idle";
    line.timer = later(IDLE_TIME, () => line.close());
  }

  /** Asks the server for the database. The client's options don't know what SELECT did since. */
  async #selected(key: Arg): Promise<number | undefined> {
    const info = await this.ask(key, ["CLIENT", "INFO"]).catch((error) => {
      if (mayPass(error)) throw error; // who may not ask has the database of the options
    });
    const selected = /\bdb=(\d+)/.exec(String(info))?.[1];
    return selected ? Number(selected) : undefined;
  }
}
