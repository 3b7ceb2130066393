import type { SessionConnection } from "./connection.js";
import { type Arg, ignore } from "./drivers/driver.js";
import { codeOf, isTransient, LockLostError, NoAnswerError } from "./errors.js";
import type { Link } from "./link.js";
import type { Terms } from "./options.js";
import { emit, type LockEvent, warn } from "./reports.js";
import type { Scope } from "./scope.js";
import { ANSWER_TIME, backoff, later, now, validity, within } from "./time.js";

/** The most keys that one command takes. */
export const MOST_KEYS = 1024;

/** What a program asks for, and through whom. */
export interface Request {
  readonly link: Link;
  readonly scope: Scope;
  /** One or more, each once, with the client's prefix. */
  readonly keys: readonly Arg[];
  readonly terms: Terms;
}

interface GiveBackOptions {
  /** The owner's queued request goes, too. */
  endsWait?: boolean;
  /** If a request may come late, the release is repeated after this many milliseconds. */
  repeatAfter?: number;
  onFirstError?: () => void;
}

/** Whether the server refused a command for several keys, but would take one command for each. */
export const needsOneByOne = (error: unknown): boolean => /^(NOPERM|CROSSSLOT)$/.test(codeOf(error) ?? "");

/** What one owner has, or may have, in the server, and the commands that take, renew and release it. */
export class Lease {
  /** The first key. All commands go to its server. */
  readonly key: Arg;
  fence = 0;
  /** The lease lasts until then at least, on our clock. */
  deadline = 0;
  /** When it was granted, and how long that took. */
  grantedAt = 0;
  waited = 0;
  /** The connection that it is bound to, with `session`. */
  session?: SessionConnection;
  /** Whether a request for it may still reach the server, on a connection that the client has given up. */
  mayComeLate = false;
  #hasReportedEnd = false;

  constructor(
    readonly request: Request,
    readonly owner: string,
  ) {
    this.key = request.keys[0]!;
  }

  /** Its name in messages. */
  get name(): string {
    const { keys } = this.request;
    return keys.length > 3 ? `${keys.slice(0, 3).join(", ")} and ${keys.length - 3} more` : keys.join(", ");
  }

  /** The command that takes the lock. If it is sent twice, it counts once. */
  takeCommand(ttl: number): Arg[] {
    const { keys, terms } = this.request;
    if (keys.length > 1) return this.#forAllKeys("LOCK.MACQUIRE", `${ttl}`);

    // ioredis is quicker with names in lower case, so the two commands of a free lock have them.
    const command = ["lock.reenter", this.key, this.owner, `${ttl}`, "HOLD", "1"];
    if (terms.shared || terms.limit) command.push("SHARED");
    if (terms.limit) command.push("LIMIT", `${terms.limit}`);
    return command;
  }

  releaseCommand(): Arg[] {
    return this.request.keys.length > 1 ? this.#forAllKeys("LOCK.MRELEASE") : this.#releaseOf(this.key);
  }

  /** Renews the lease to its full ttl. Resolves with its new deadline, or undefined if the owner does not hold it. */
  renew(): Promise<number | undefined> {
    const { link } = this.request;
    const { session } = this;

    return this.#renewBy(async (key, command) => {
      // A session is renewed over its own connection, which shows that this still works. But after a failover or the
      // move of a slot, only the program's client knows where the lock is.
      if (!session || session.isRetired) return link.ask(key, command);
      return session.ask(command).catch((error) => {
        if (!codeOf(error) || !isTransient(error)) throw error;
        return link.ask(key, command);
      });
    });
  }

  /** The same, and binds the lease to a connection. */
  bind(session: SessionConnection): Promise<number | undefined> {
    this.session = session;
    return this.#renewBy((_key, command) => session.ask([...command, "SESSION"]));
  }

  /** Waits for the release for a short time only. Rejects with `lost`, or if the server says that nothing was held. */
  release(lost?: LockLostError): Promise<void> {
    return new Promise((resolve, reject) => {
      const finish = (wasHeld: boolean): void => {
        if (!wasHeld) lost ??= new LockLostError(`${this.name} was lost before its release`);
        this.reportEnd(lost);
        if (lost) reject(lost);
        else resolve();
      };
      const fail = (error: unknown): void => (lost || error instanceof NoAnswerError ? finish(true) : reject(error));

      // Each command has its own time limit, so the whole needs one only after an error.
      const began = now();
      const limit = () => within(done, Math.max(0, began + ANSWER_TIME - now())).catch(fail);
      const done = this.giveBack({ onFirstError: limit });
      done.then(finish, fail);
    });
  }

  /**
   * Releases all that the owner holds. After errors it tries for as long as the lease may run. False if the server says
   * that something was not held; a command that was sent twice can't tell.
   */
  async giveBack({ endsWait = false, repeatAfter = 1000, onFirstError }: GiveBackOptions = {}): Promise<boolean> {
    const { link, scope, keys, terms } = this.request;
    const resends = link.driver.resends();
    let mayHaveRun = false;
    let end: number | undefined;

    scope.beginRelease();
    try {
      for (let failures = 0; ; failures++) {
        try {
          const reply = await (keys.length > 1
            ? this.#releaseAllKeys(endsWait)
            : link.ask(this.key, this.releaseCommand()));
          if (this.mayComeLate) this.#repeatRelease(repeatAfter);
          return reply !== null || mayHaveRun || link.driver.resends() !== resends;
        } catch (error) {
          if (codeOf(error) === "WRONGTYPE") return false; // somebody wrote over it
          mayHaveRun ||= !codeOf(error);
          end ??= now() + terms.ttl;
          if (!isTransient(error) || !link.driver.isOpen() || now() > end) throw error;
        }

        if (failures === 0) onFirstError?.();
        await backoff(failures);
      }
    } finally {
      scope.endRelease();
    }
  }

  /** Reports the release or the loss, whichever comes first. */
  reportEnd(lost?: LockLostError): void {
    if (this.#hasReportedEnd) return;
    this.#hasReportedEnd = true;

    if (lost) warn(this.request.terms, lost.message);
    this.report(lost ? "lost" : "released");
  }

  report(type: LockEvent["type"]): void {
    const { keys, terms } = this.request;
    if (!terms.onEvent) return;

    const held = type === "granted" || !this.grantedAt ? 0 : now() - this.grantedAt;
    emit(terms, { type, keys: [...keys], waited: this.waited, held });
  }

  /** A request that comes late takes the lock for nobody. So the release is repeated, while that beats the lease's end. */
  #repeatRelease(after: number): void {
    if (after < this.request.terms.ttl)
      later(after, () => this.giveBack({ endsWait: true, repeatAfter: 2 * after }).catch(ignore));
  }

  /** Resolves as the release of one key does: with Null if anything was not held. */
  async #releaseAllKeys(endsWait: boolean): Promise<0 | null> {
    const { link, keys } = this.request;
    const releaseKey = (key: Arg) => link.ask(key, this.#releaseOf(key)).catch(nullIfOverwritten);

    // LOCK.MRELEASE does not end a wait.
    if (endsWait) await releaseKey(this.key);

    let replies: unknown[] | undefined;
    try {
      if (keys.length <= MOST_KEYS) replies = (await link.ask(this.key, this.releaseCommand())) as unknown[];
    } catch (error) {
      if (!needsOneByOne(error) && codeOf(error) !== "WRONGTYPE") throw error;
    }
    replies ??= await Promise.all(keys.map(releaseKey));

    return replies.every(isHeld) ? 0 : null;
  }

  async #renewBy(ask: (key: Arg, command: Arg[]) => Promise<unknown>): Promise<number | undefined> {
    const { keys, terms } = this.request;
    const askedAt = now();
    const oneByOne = () => Promise.all(keys.map((key) => ask(key, ["LOCK.RENEW", key, this.owner, `${terms.ttl}`])));

    let fences: unknown[];
    if (keys.length === 1 || keys.length > MOST_KEYS) {
      fences = await oneByOne();
    } else {
      fences = (await ask(this.key, this.#forAllKeys("LOCK.MRENEW", `${terms.ttl}`)).catch((error) => {
        if (!needsOneByOne(error)) throw error;
        return oneByOne();
      })) as unknown[];
    }
    if (!fences.every(isHeld)) return undefined;

    this.fence = Number(fences[0]);
    return askedAt + validity(terms.ttl);
  }

  #releaseOf(key: Arg): Arg[] {
    return ["lock.release", key, this.owner, "ALL"];
  }

  #forAllKeys(name: string, ...rest: Arg[]): Arg[] {
    const { keys } = this.request;
    return [name, `${keys.length}`, ...keys, this.owner, ...rest];
  }
}

/** In the reply for several keys, one that was overwritten may have an error. */
const isHeld = (reply: unknown): boolean => reply !== null && !(reply instanceof Error);

function nullIfOverwritten(error: unknown): null {
  if (codeOf(error) !== "WRONGTYPE") throw error;
  return null;
}
