import { type Arg, type Dial, ignore, type Socket } from "./drivers/driver.js";
import { codeOf, explained, messageOf, NoAnswerError, withoutLogin } from "./errors.js";
import { origin } from "./origin.js";
import { Pacer, type Route } from "./pacer.js";
import { ANSWER_TIME, now, realTimers, within } from "./time.js";

/** This is transient whatever the server said, such as "max number of clients": the program's client may still work. */
const notOpened = (cause: unknown): Error =>
  new NoAnswerError(`a connection could not be opened: ${messageOf(cause)}`, { cause: withoutLogin(cause) });

/** A private connection: nothing else in the program uses it, it never reconnects, and it sends nothing twice. */
export class Connection {
  readonly ready: Promise<this>;
  isClosed = false;
  readonly #socket: Socket;
  readonly #onClose: () => void;

  constructor(dial: Dial, database: number | undefined, onClose: () => void = ignore) {
    this.#onClose = onClose;
    this.#socket = dial(database, () => this.#closed());

    this.ready = within(this.#socket.ready, ANSWER_TIME, { explain: notOpened }).then(() => {
      // A user without the right for this command has connections without a name.
      if (!this.#socket.isNamed) this.send(["CLIENT", "SETNAME", origin]).catch(ignore);
      return this;
    });
    this.ready.catch(() => this.close());
  }

  /** Sends a command. The caller limits the time for its reply. */
  send(command: Arg[]): Promise<unknown> {
    return this.#socket.send(command);
  }

  close(): void {
    this.#closed();
    this.#socket.close();
  }

  #closed(): void {
    if (this.isClosed) return;
    this.isClosed = true;
    this.#onClose();
  }
}

/** Proxies and servers close idle connections. So one that has leases sends a PING at this interval, in milliseconds. */
const PING_INTERVAL = 1000;
/** A connection that has had no reply for this many milliseconds may have been closed without our noticing. */
const IDLE_TIME = 1000;
/** How long the PING on such a connection may take, in milliseconds. The rest of the call's time is for a new one. */
const PROBE_TIME = 2000;

/** The holder of a lease that is bound to a connection. */
export interface SessionHolder {
  /** The connection has ended, and the lease with it. */
  lose(): void;
  /** The connection may lead to a former primary, so the lease should be bound to a new one. */
  move(): void;
}

/** The connection that SESSION leases are bound to. It also carries guarded writes, which must not be sent twice. */
export class SessionConnection implements Route {
  readonly renewals = new Pacer();
  readonly ready: Promise<this>;
  /** It may be dead, or lead to another server than the program's client. It gets no new work. */
  isRetired = false;
  readonly #connection: Connection;
  readonly #leases = new Set<SessionHolder>();
  #unanswered = 0;
  #answeredAt = now();
  #check?: Promise<void>;

  constructor(
    dial: Dial,
    readonly database: number | undefined,
    onClose: () => void,
  ) {
    this.#connection = new Connection(dial, database, () => {
      this.isRetired = true;
      realTimers.clearInterval(pings);
      for (const holder of this.#leases) holder.lose();
      this.#leases.clear();
      onClose();
    });
    this.ready = this.#connection.ready.then(() => this);

    const pings = realTimers
      .setInterval(() => {
        if (this.#leases.size > 0) this.#connection.send(["PING"]).catch(ignore);
      }, PING_INTERVAL)
      .unref();
  }

  async ask(command: Arg[], ms = ANSWER_TIME): Promise<unknown> {
    this.#unanswered++;
    try {
      const reply = await within(this.#connection.send(command), ms);
      this.#answeredAt = now();
      return reply;
    } catch (error) {
      if (error instanceof NoAnswerError || codeOf(error) === "READONLY") this.isRetired = true;
      throw explained(error);
    } finally {
      this.#unanswered--;
      this.#closeIfUnused();
    }
  }

  /** Rejects if the connection was idle and has died. Concurrent callers share one PING. */
  async checkIfIdle(): Promise<void> {
    if (now() - this.#answeredAt >= IDLE_TIME) this.#check ??= this.#ping().finally(() => (this.#check = undefined));

    await this.#check;
  }

  async #ping(): Promise<void> {
    try {
      await this.ask(["PING"], PROBE_TIME);
    } catch (error) {
      // Any reply shows that the connection works, so the user needs no ACL permission for this.
      if (!codeOf(error)) throw error;
      this.#answeredAt = now();
    }
  }

  bind(holder: SessionHolder): void {
    if (this.#connection.isClosed) holder.lose();
    else this.#leases.add(holder);
  }

  unbind(holder: SessionHolder): void {
    this.#leases.delete(holder);
    this.#closeIfUnused();
  }

  /** Closing would end the leases, so it stays open until the last of them has moved or is over. */
  retire(): void {
    this.isRetired = true;
    for (const holder of this.#leases) holder.move();
    this.#closeIfUnused();
  }

  /** Reports all its leases as lost, and then closes. */
  close(): void {
    this.#connection.close();
  }

  #closeIfUnused(): void {
    if (this.isRetired && this.#leases.size === 0 && this.#unanswered === 0) this.close();
  }
}
