import { type EventEmitter, errorMonitor } from "node:events";
import { Bypass } from "./bypass.js";
import { type Client, driverOf, originOf } from "./clients.js";
import type { SessionConnection } from "./connection.js";
import type { Arg, Driver, Home } from "./drivers/driver.js";
import {
  codeOf,
  explained,
  isTimeout,
  isTransient,
  messageOf,
  NoAnswerError,
  redirectionIn,
  UnexpectedReplyError,
  withoutLogin,
} from "./errors.js";
import { callLimit, retryTime, type Terms } from "./options.js";
import { warn } from "./reports.js";
import { Server } from "./server.js";
import { updateDirections } from "./stand-in/stand-in.js";
import { ANSWER_TIME, backoff, now, SUSPICION_TIME, until, within } from "./time.js";

const EXPLAINED = { explain: explained };
/** In this many milliseconds, both libraries make a few attempts to replace a broken connection. */
const RECONNECT_TIME = 1500;

/** A call that does not wait for a lock. */
interface Call {
  terms: Terms;
  key: Arg;
  /** The deadline of the caller's lease, if it holds one. */
  heldUntil?: number;
}

/** Where a command went, and whether its caller holds the lock. */
export interface Attempt {
  server: Server;
  isHolder: boolean;
}

/** The way to the servers: the program's own client, and what is kept for each of its servers. */
export class Link {
  static readonly #links = new WeakMap<Client, Link>();
  readonly driver: Driver;
  readonly bypass: Bypass;
  readonly #servers = new WeakMap<Home, Server>();
  /** The servers that may have private connections, which end with the client. */
  readonly #inUse = new Set<Server>();
  /** Why the client last failed to connect. */
  #lastError?: unknown;
  #nextRefresh = 0;
  #hasWarnedOfBlindness = false;

  private constructor(client: Client) {
    this.driver = driverOf(client);
    this.bypass = new Bypass(this.driver.topology, this.driver.isOpen);
    this.driver.onClose(() => {
      this.bypass.close();
      for (const server of this.#inUse) server.close();
      updateDirections();
    });

    const events = client as unknown as EventEmitter;
    events.on(errorMonitor, (error) => (this.#lastError = error));
    events.on("ready", () => (this.#lastError = undefined));
  }

  /** One for each client, however many objects lock with it. */
  static of(given: Client): Link {
    const client = originOf(given);
    const link = Link.#links.get(client) ?? new Link(client);
    Link.#links.set(client, link);
    return link;
  }

  /** Sends a command through the program's client. */
  ask(key: Arg, command: Arg[]): Promise<unknown> {
    const reply = this.driver.isCluster ? this.#askCluster(key, command) : this.driver.send(key, command);
    return within(reply, ANSWER_TIME, EXPLAINED);
  }

  /** Calls `attempt` again after transient errors, as `patience` says. */
  async retry<T>({ terms, key, heldUntil }: Call, attempt: () => Promise<T>): Promise<T> {
    const began = now();
    let limit = began + callLimit(terms);
    let cause: unknown;

    for (let failures = 0; ; failures++) {
      const server = this.serverOf(key);

      try {
        return await until(attempt(), limit);
      } catch (error) {
        if (!isTransient(error) || !this.driver.isOpen()) throw error;

        // An attempt that the limit has cut short says less than the one before.
        if (!cause || now() < limit) cause = error;

        const patience = this.patience(terms, error, { server, isHolder: heldUntil !== undefined });
        const left = Math.min(began + patience, heldUntil ?? Infinity, limit) - now();
        if (left <= 0) throw cause;

        // A further attempt gets only the time that is left, and no timeout of its own.
        limit = began + patience;
        await backoff(failures, left);
      }
    }
  }

  /** The rule for outages: for how long a call without a wait is repeated, if its last attempt got `error`. */
  patience(terms: Terms, error: unknown, { server, isHolder }: Attempt): number {
    if (isHolder || terms.retryFor !== undefined || error instanceof NoAnswerError) return retryTime(terms);
    if (isTimeout(error)) return 0;
    if (!this.driver.hasGivenUp(error)) return retryTime(terms);

    return server.wasReset ? RECONNECT_TIME : 0;
  }

  /** The error for a call that ends while the client fails to connect to the server of `key`, if it does. */
  outage(key: Arg, message: string): NoAnswerError | undefined {
    const cause = withoutLogin(this.#lastError);
    if (!cause || this.driver.home(key).isReady()) return undefined;

    return new NoAnswerError(`${message}: the client is not connected (${messageOf(cause)})`, { cause });
  }

  /** Warns once if the bypass can't find the Sentinels. */
  warnIfBlind(terms: Terms): void {
    if (!this.driver.topology.isBlind || this.#hasWarnedOfBlindness) return;

    this.#hasWarnedOfBlindness = true;
    const cure = "pass the options of createSentinel as the option sentinel";
    warn(terms, `node-redis hides its Sentinels, so locks can be lost when a machine goes silent: ${cure}`);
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
      this.#lastError = undefined;
    } catch (error) {
      if (codeOf(error)) return; // any reply shows that there is a connection
      throw (error instanceof NoAnswerError && this.outage(key, error.message)) || error;
    }
  }

  /** Follows the ASK of a migrating slot, unless the driver's library has done that. */
  #askCluster(key: Arg, command: Arg[]): Promise<unknown> {
    const reply = this.driver.send(key, command).catch((error) => {
      const redirection = redirectionIn(error);
      if (redirection?.code !== "ASK") throw error;

      return this.bypass.follow(redirection, command);
    });

    return this.#unlessReplaced(key, reply);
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
        throw new NoAnswerError("the cluster node does not answer, and another node has taken over its keys");
    }
    return reply;
  }

  #refreshSlots(key: Arg): void {
    if (now() < this.#nextRefresh || !this.driver.isOpen()) return;

    this.#nextRefresh = now() + SUSPICION_TIME / 2;
    this.driver.refreshSlots?.(key);
  }
}
