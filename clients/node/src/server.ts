import { Connection, SessionConnection } from "./connection.js";
import { type Arg, type Driver, type Home, ignore } from "./drivers/driver.js";
import { codeOf, messageOf } from "./errors.js";
import { Gate } from "./gate.js";
import { Mailbox } from "./mailbox.js";
import { type Reporting, warn } from "./reports.js";
import { backoff, now } from "./time.js";

/** A server without mailboxes is asked for one again after this many milliseconds: the right may have been granted. */
const RECHECK_TIME = 60_000;
/** However many waiters meet trouble, it is logged once in this many milliseconds. */
const WARNING_INTERVAL = 10_000;

/** All that is kept for one primary. In a cluster each has its own, so that a hung node holds up no other. */
export class Server {
  readonly gate: Gate;
  readonly #driver: Driver;
  readonly #home: Home;
  #mailbox?: Mailbox;
  #noMailboxUntil = 0;
  #hasWarnedOfFallback = false;
  readonly #sessions = new Set<SessionConnection>();
  /** The connections of waits that have no mailbox. */
  readonly #blocked = new Set<Connection>();
  #pause?: Promise<void>;
  #quietUntil = 0;

  constructor(driver: Driver, home: Home, connect: (key: Arg) => Promise<void>) {
    this.gate = new Gate(home, connect);
    this.#driver = driver;
    this.#home = home;
    home.onInterruption(() => this.#interrupted());
  }

  get hasOpenMailbox(): boolean {
    return this.#mailbox?.state === "open";
  }

  /** Whether it has private connections. */
  get isInUse(): boolean {
    return (
      (this.#mailbox !== undefined && this.#mailbox.state !== "ended") || this.#sessions.size + this.#blocked.size > 0
    );
  }

  /** Opens the mailbox, if it is not open. Undefined if the module is too old for one, or the user lacks the right. */
  async mailbox(key: Arg, order: number, reporting: Reporting): Promise<Mailbox | undefined> {
    if (now() < this.#noMailboxUntil) return undefined;

    if (!this.#mailbox || this.#mailbox.state === "ended") {
      this.#mailbox = new Mailbox({
        dial: this.#home.dialer(),
        database: this.#home.database(),
        isClientOpen: () => this.#driver.isOpen(),
        drained: () => this.gate.drained(),
        onSilence: () => this.#driver.refreshSlots?.(key),
      });
    }

    const mailbox = this.#mailbox;
    try {
      await mailbox.opened(order);
      return mailbox;
    } catch (error) {
      const isForbidden = codeOf(error) === "NOPERM";
      if (!isForbidden && !messageOf(error).startsWith("ERR unknown command")) throw error;

      this.#noMailboxUntil = now() + RECHECK_TIME;
      const missing = isForbidden ? "the ACL user lacks the right +lock.next" : "the module is older than 0.3.0";
      if (!this.#hasWarnedOfFallback) warn(reporting, `${missing}, so each waiter needs a connection of its own`);
      this.#hasWarnedOfFallback = true;
      return undefined;
    }
  }

  /** A connection for one blocking wait. The caller closes it. */
  blockingConnection(database: number | undefined): Connection {
    const connection = new Connection(this.#home.dialer(), database, () => this.#blocked.delete(connection));
    this.#blocked.add(connection);
    return connection;
  }

  /** The one connection for all sessions and guarded writes in a database. */
  sessionConnection(database: number | undefined): Promise<SessionConnection> {
    for (const session of this.#sessions) {
      if (!session.isRetired && session.database === database) return session.ready;
    }

    const session = new SessionConnection(this.#home.dialer(), database, () => this.#sessions.delete(session));
    this.#sessions.add(session);
    return session.ready;
  }

  /** A random pause after an error. All requests share it, so that they come back in their order. */
  pause(failures: number): Promise<void> {
    this.#pause ??= backoff(failures).then(() => (this.#pause = undefined));
    return this.#pause;
  }

  warnOfTrouble(reporting: Reporting, message: string): void {
    if (now() < this.#quietUntil) return;
    this.#quietUntil = now() + WARNING_INTERVAL;
    warn(reporting, message);
  }

  /** The program has closed its client. */
  close(): void {
    this.#mailbox?.close().catch(ignore);
    for (const connection of [...this.#sessions, ...this.#blocked]) connection.close();
  }

  /**
   * The program's next connection may lead to a new primary, while ours still lead to the old one, which may go on
   * granting. So nothing that ours say counts any more: waiters ask again through the program's client.
   */
  #interrupted(): void {
    if (!this.#driver.isOpen()) {
      this.close();
      return;
    }

    this.#noMailboxUntil = 0;
    this.#mailbox?.interrupt("the client has lost its connection");
    for (const connection of this.#blocked) connection.close();
    for (const session of this.#sessions) session.retire();
  }
}
