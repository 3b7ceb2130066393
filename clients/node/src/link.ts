import { type EventEmitter, errorMonitor } from "node:events";
import { isAnyArrayBuffer, isStringObject, isUint8Array } from "node:util/types";
import { type Client, driverOf, originOf } from "./clients.js";
import type { SessionConnection } from "./connection.js";
import type { Arg, Driver, Home } from "./drivers/driver.js";
import { codeOf, explained, isTransient, messageOf, NoAnswerError, UnexpectedReplyError, wrongType } from "./errors.js";
import { Server } from "./server.js";
import { ANSWER_TIME, backoff, now, RETRY_TIME, within } from "./time.js";

/** A node of a cluster that is silent for this many milliseconds may have been replaced. */
const SUSPICION_TIME = 1000;

const EXPLAINED = { explain: explained };

/** The way to the servers: the program's own client, and what is kept for each of its servers. */
export class Link {
  static readonly #links = new WeakMap<Client, Link>();
  readonly driver: Driver;
  readonly #servers = new WeakMap<Home, Server>();
  /** The servers that may have private connections, which end with the client. */
  readonly #inUse = new Set<Server>();
  /** Why the client last failed to connect. */
  #lastError?: unknown;
  #nextRefresh = 0;

  private constructor(client: Client) {
    this.driver = driverOf(client);
    this.driver.onClose(() => {
      for (const server of this.#inUse) server.close();
    });
    (client as unknown as EventEmitter).on(errorMonitor, (error) => (this.#lastError = error));
  }

  /** One for each client, however many objects lock with it. */
  static of(given: Client): Link {
    const client = originOf(given);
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

  /** The same for several keys, each of them once. */
  allPrefixed(keys: readonly Arg[]): Arg[] {
    const prefixed = keys.map((key) => this.prefixed(key));
    const byBytes = new Map(prefixed.map((key) => [Buffer.from(key as string).toString("latin1"), key]));
    return [...byBytes.values()];
  }

  /** Sends a command through the program's client. */
  ask(key: Arg, command: Arg[]): Promise<unknown> {
    const reply = this.driver.send(key, command);
    return within(this.driver.isCluster ? this.#unlessReplaced(key, reply) : reply, ANSWER_TIME, EXPLAINED);
  }

  /**
   * Calls `attempt` again after transient errors, for a few seconds. It is for calls that don't wait for a lock.
   * @param end The latest time for another attempt, if that is earlier.
   */
  async retry<T>(attempt: () => Promise<T>, end = Infinity): Promise<T> {
    const last = Math.min(end, now() + RETRY_TIME);

    for (let failures = 0; ; failures++) {
      try {
        return await attempt();
      } catch (error) {
        if (!isTransient(error) || !this.driver.isOpen() || now() >= last) throw error;
      }
      await backoff(failures, last - now());
    }
  }

  /** The server that the program's client would send a command for `key` to. */
  serverOf(key: Arg): Server {
    const home = this.driver.home(key);
    return this.#servers.get(home) ?? this.#addServer(home);
  }

  /** The same, once the client is connected to it. Only then can a private connection follow the client. */
  async connectedServerOf(key: Arg): Promise<Server> {
    if (!this.driver.home(key).isReady()) await this.#connect(key);

    const server = this.serverOf(key);
    this.#inUse.add(server);
    return server;
  }

  /** The connection for sessions and guarded writes. Without `database`, it is in the one that the program uses now. */
  async sessionConnection(key: Arg, database?: number): Promise<SessionConnection> {
    const selected = database ?? (await this.database(key));
    return (await this.connectedServerOf(key)).sessionConnection(selected);
  }

  /** The database that the program uses now. The client's options don't know what SELECT did since. */
  async database(key: Arg): Promise<number | undefined> {
    const known = this.driver.home(key).database();
    if (known !== undefined) return known;

    const info = await this.ask(key, ["CLIENT", "INFO"]).catch((error) => {
      if (isTransient(error)) throw error; // a user who may not ask has the database of the options
    });
    if (info === undefined) return undefined;

    const selected = /\bdb=(\d+)/.exec(String(info))?.[1];
    if (!selected) throw new UnexpectedReplyError(info);
    return Number(selected);
  }

  #addServer(home: Home): Server {
    // The nodes of a cluster come and go.
    for (const other of this.#inUse) {
      if (!other.isInUse) this.#inUse.delete(other);
    }

    const server = new Server(this.driver, home, (key) => this.#connect(key));
    this.#servers.set(home, server);
    return server;
  }

  /** A PING waits in the client's offline queue in place of the requests, so the client's own settings apply. */
  async #connect(key: Arg): Promise<void> {
    try {
      await this.ask(key, ["PING"]);
    } catch (error) {
      if (codeOf(error)) return; // any reply shows that there is a connection
      if (!(error instanceof NoAnswerError) || !this.#lastError) throw error;

      const cause = this.#lastError;
      throw new NoAnswerError(`${error.message}: the client is not connected (${messageOf(cause)})`, { cause });
    }
  }

  /** A node that is dead does not say who has its keys now. So this asks the others, and gives up if it was replaced. */
  async #unlessReplaced(key: Arg, reply: Promise<unknown>): Promise<unknown> {
    const home = this.driver.home(key);
    let isSettled = false;
    const settle = (): void => void (isSettled = true);
    reply.then(settle, settle);

    for (let waited = 0; waited < ANSWER_TIME; waited += SUSPICION_TIME) {
      try {
        return await within(reply, SUSPICION_TIME);
      } catch (error) {
        if (!codeOf(error)) this.#refreshSlots(key);
        if (isSettled) return reply;
      }

      const current = this.driver.home(key);
      if (current !== home && current.isReady())
        throw new NoAnswerError("the node is silent, and another one has its keys");
    }
    return reply;
  }

  #refreshSlots(key: Arg): void {
    if (now() < this.#nextRefresh || !this.driver.isOpen()) return;

    this.#nextRefresh = now() + SUSPICION_TIME / 2;
    this.driver.refreshSlots?.(key);
  }
}
