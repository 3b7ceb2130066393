import type { SessionConnection, SessionHolder } from "./connection.js";
import type { Arg } from "./drivers/driver.js";
import type { HeldLock, Renewed } from "./lease.js";
import type { Link } from "./link.js";
import { backoff } from "./time.js";

/** A lease with `session`. */
interface Bindable {
  readonly link: Link;
  readonly key: Arg;
  readonly session?: SessionConnection;
  bind(session: SessionConnection): Promise<Renewed>;
}

/** Keeps a lease bound to a connection that leads to the server that the program's client uses. */
export class Binding implements SessionHolder {
  readonly #lease: Bindable;
  readonly #lock: HeldLock;
  #isMoving = false;

  constructor(lease: Bindable, lock: HeldLock) {
    this.#lease = lease;
    this.#lock = lock;
  }

  lose(): void {
    this.#lock.lose("its connection ended");
  }

  async move(): Promise<void> {
    if (this.#isMoving) return;
    const former = this.#lease.session!;

    this.#isMoving = true;
    const next = await this.#nextConnection(former.database);
    if (!next) return;

    // After an error it is unknown which connection the lease ends with.
    const deadline = await this.#lease.bind(next).catch(() => undefined);
    if (deadline === undefined) this.#lock.lose("its session could not follow the client to its new connection");
    else if (!this.#lock.isOver()) next.bind(this);

    former.unbind(this);
    this.#isMoving = false;
    if (next.isRetired) this.move();
  }

  /** Undefined if the lock ends before the server can be reached. */
  async #nextConnection(database: number | undefined): Promise<SessionConnection | undefined> {
    const { link, key } = this.#lease;

    for (let failures = 0; !this.#lock.isOver(); failures++) {
      const connection = await link.sessionConnection(key, database).catch(() => backoff(failures));
      if (connection && !this.#lock.isOver()) return connection;
    }
    return undefined;
  }
}
