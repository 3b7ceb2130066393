import type { SessionConnection } from "./connection.js";
import { countIn, listIn, tokenIn } from "./contract.js";
import { type Arg, ignore } from "./drivers/driver.js";
import { codeOf, isTransient, isUnknownOption, LockLostError, NoAnswerError } from "./errors.js";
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

/** Sends a command to the server of a key. */
type Ask = (key: Arg, command: Arg[]) => Promise<unknown>;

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
  /** Whether we know that nothing but time can have ended it: it was granted here, without a session, and is not released. */
  isReclaimable = false;
  /** The server may still run the renewals that it has not answered, so only the shortest ttl among them is certain. */
  #unansweredRenewals = 0;
  #certainTtl = 0;
  /** No lease of this owner outlasts this time, so neither do the tries to release it. */
  #longestTtl: number;
  #hasReportedEnd = false;
  #hasWarnedOfLoss = false;

  constructor(
    readonly request: Request,
    readonly owner: string,
  ) {
    this.key = request.keys[0]!;
    this.#longestTtl = request.terms.ttl;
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

  /** The token in a grant of `takeCommand`. */
  tokenOfGrant(reply: unknown): number {
    if (this.request.keys.length > 1) return tokenIn(reply);

    const [, token] = listIn(reply, 2);
    return tokenIn(token);
  }

  releaseCommand(): Arg[] {
    return this.request.keys.length > 1 ? this.#forAllKeys("LOCK.MRELEASE") : this.#releaseOf(this.key);
  }

  /** Renews the lease. Resolves with its new deadline, or undefined if the owner does not hold it. */
  renew(ttl = this.request.terms.ttl): Promise<number | undefined> {
    const { link } = this.request;
    const { session } = this;

    return this.#renewBy(ttl, async (key, command) => {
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
    return this.#renewBy(this.request.terms.ttl, (_key, command) => session.ask([...command, "SESSION"]));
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
    const { link, scope, keys } = this.request;
    const resends = link.driver.resends();
    let mayHaveRun = false;
    let end: number | undefined;

    this.isReclaimable = false;
    scope.beginRelease();
    try {
      for (let failures = 0; ; failures++) {
        try {
          const wasHeld =
            keys.length > 1
              ? await this.#releaseAllKeys(endsWait)
              : isReleased(await link.ask(this.key, this.releaseCommand()));
          if (this.mayComeLate) this.#repeatRelease(repeatAfter);
          return wasHeld || mayHaveRun || link.driver.resends() !== resends;
        } catch (error) {
          if (codeOf(error) === "WRONGTYPE") return false; // somebody wrote over it
          mayHaveRun ||= !codeOf(error);
          end ??= now() + this.#longestTtl;
          if (!isTransient(error) || !link.driver.isOpen() || now() > end) throw error;
        }

        if (failures === 0) onFirstError?.();
        await backoff(failures);
      }
    } finally {
      scope.endRelease();
    }
  }

  /** Reports the release or the loss, whichever comes first. A loss that `isExpected` is no reason for a warning. */
  reportEnd(lost?: LockLostError, isExpected = false): void {
    this.isReclaimable = false;

    if (lost && !isExpected && !this.#hasWarnedOfLoss) {
      this.#hasWarnedOfLoss = true;
      warn(this.request.terms, lost.message);
    }

    if (!this.#hasReportedEnd) this.report(lost ? "lost" : "released");
    this.#hasReportedEnd = true;
  }

  report(type: LockEvent["type"]): void {
    const { keys, terms } = this.request;
    if (!terms.onEvent) return;

    const held = type === "granted" || !this.grantedAt ? 0 : now() - this.grantedAt;
    emit(terms, { type, keys: [...keys], waited: this.waited, held });
  }

  /** A request that comes late takes the lock for nobody. So the release is repeated, while that beats the lease's end. */
  #repeatRelease(after: number): void {
    const { link, terms } = this.request;
    if (after >= terms.ttl) return;

    later(after, () => {
      if (link.driver.isOpen()) this.giveBack({ endsWait: true, repeatAfter: 2 * after }).catch(ignore);
    });
  }

  /** Resolves with false if any key was not held. */
  async #releaseAllKeys(endsWait: boolean): Promise<boolean> {
    const { link, keys } = this.request;
    const releaseKey = (key: Arg) => link.ask(key, this.#releaseOf(key)).catch(nullIfOverwritten);

    // LOCK.MRELEASE does not end a wait.
    if (endsWait) await releaseKey(this.key);

    let replies: unknown[] | undefined;
    try {
      if (keys.length <= MOST_KEYS) replies = listIn(await link.ask(this.key, this.releaseCommand()), keys.length);
    } catch (error) {
      if (!needsOneByOne(error) && codeOf(error) !== "WRONGTYPE") throw error;
    }
    replies ??= await Promise.all(keys.map(releaseKey));

    return replies.every(isReleased);
  }

  async #renewBy(ttl: number, ask: Ask): Promise<number | undefined> {
    const { driver } = this.request.link;
    const resends = driver.resends();
    const askedAt = now();

    // A shorter ttl counts at once, since its reply may be lost.
    this.deadline = Math.min(this.deadline, askedAt + validity(ttl));
    this.#certainTtl = this.#unansweredRenewals++ === 0 ? ttl : Math.min(this.#certainTtl, ttl);
    this.#longestTtl = Math.max(this.#longestTtl, ttl);

    let replies: unknown[];
    try {
      replies = await this.#sendRenewal(ask, [`${ttl}`]).catch((error) => this.#reclaim(ask, ttl, error));
    } catch (error) {
      if (codeOf(error) && driver.resends() === resends) this.#unansweredRenewals--;
      throw error;
    }
    if (!replies.every(isHeld)) return undefined;

    const token = replies.map(tokenIn).reduce((lowest, each) => Math.min(lowest, each));
    if (driver.resends() === resends) this.#unansweredRenewals--;

    // A lower token belongs to an older lease of this owner: the server has lost ours.
    if (token < this.fence) return undefined;

    this.fence = token;
    return askedAt + validity(this.#certainTtl);
  }

  /** A quarantine refuses renewals, unless the holder can say that its lease has not ended. */
  async #reclaim(ask: Ask, ttl: number, refusal: unknown): Promise<unknown[]> {
    const { deadline } = this;
    if (codeOf(refusal) !== "QUARANTINE" || !this.isReclaimable || now() >= deadline) throw refusal;

    const replies = await this.#sendRenewal(ask, [`${ttl}`, "RECLAIM", `${this.fence}`]).catch((error) => {
      throw isUnknownOption(error) ? refusal : error;
    });

    if (now() >= deadline) throw refusal;
    return replies;
  }

  /** Resolves with one reply for each key. `words` follow the owner. */
  async #sendRenewal(ask: Ask, words: Arg[]): Promise<unknown[]> {
    const { keys } = this.request;

    if (keys.length > 1 && keys.length <= MOST_KEYS) {
      try {
        return listIn(await ask(this.key, this.#forAllKeys("LOCK.MRENEW", ...words)), keys.length);
      } catch (error) {
        if (!needsOneByOne(error)) throw error;
      }
    }
    return Promise.all(keys.map((key) => ask(key, ["LOCK.RENEW", key, this.owner, ...words])));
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

/** Reads the reply to the release of one key, which is the number of holds that are left. */
const isReleased = (reply: unknown): boolean => isHeld(reply) && countIn(reply) >= 0;

function nullIfOverwritten(error: unknown): null {
  if (codeOf(error) !== "WRONGTYPE") throw error;
  return null;
}
