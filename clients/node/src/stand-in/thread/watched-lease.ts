import { type Arg, type Endpoint, ignore } from "../../drivers/driver.js";
import { codeOf, NoAnswerError, redirectionIn } from "../../errors.js";
import { validity } from "../../time.js";
import type { Cell, Note } from "../shared-memory.js";
import type { LoopClock } from "./loop-clock.js";
import type { Reply } from "./resp.js";
import { nameOf, type Router } from "./router.js";

/** As in the loop, a renewal is due after this part of the ttl. */
const DUE = 1 / 3;
/** The loop has this part of the ttl for a renewal that is due. */
const GRACE = 1 / 10;
/** After a failover, only seconds of a lease may be left. So attempts are at most this many milliseconds apart. */
const LONGEST_PAUSE = 1000;

/** Sends a command to one server. */
type Ask = (command: Arg[]) => Promise<Reply>;

/** Where a note was copied from. */
interface Source {
  cell: Cell;
  version: number;
}

/** The thread's copy of a note, and the renewals that it sends for that lease. */
export class WatchedLease {
  readonly #clock: LoopClock;
  /** The names of the servers that have yet to answer an attempt. A silent one must not delay its successor's. */
  readonly #awaited = new Set<string>();
  #renewedAt: number;
  #nextAttempt = 0;

  constructor(
    readonly note: Note,
    readonly source: Source,
    clock: LoopClock,
  ) {
    this.#clock = clock;
    this.#renewedAt = note.renewedAt;
  }

  /** The lease is valid until this time. */
  get deadline(): number {
    return Math.min(this.#renewedAt + validity(this.note.ttl), this.note.holdEnd);
  }

  /** The milliseconds between two attempts. */
  get pause(): number {
    return Math.min(GRACE * this.note.ttl, LONGEST_PAUSE);
  }

  /** Whether an attempt should begin. */
  isDue(time: number): boolean {
    return time < this.deadline && time >= Math.max(this.#renewedAt + DUE * this.note.ttl, this.#nextAttempt);
  }

  /** Whether the loop has missed its chance. */
  isOverdue(time: number): boolean {
    return time >= this.#renewedAt + (DUE + GRACE) * this.note.ttl;
  }

  /** The lease is not due again until the pause is over. */
  beginAttempt(time: number): void {
    this.#nextAttempt = time + this.pause;
  }

  /**
   * The only informant that answers may name a former primary. So if the announced server is unreachable or a replica,
   * this tries the client's last server. After any other reply it does not, since a former primary may still renew.
   */
  async renew(router: Router): Promise<void> {
    const { keys, mayFollowPrimary } = this.note;
    const { lastServer } = router;
    const server = mayFollowPrimary ? router.primaryOf(keys[0]!) : lastServer;

    const hasPrimaryAnswered = await this.#renewAt(server, router);
    if (hasPrimaryAnswered || nameOf(server) === nameOf(lastServer)) return;

    if (this.#clock.earliest() < this.deadline) await this.#renewAt(lastServer, router);
  }

  /**
   * The lease counts as renewed when each of its keys has replied with the lease's own token. Resolves with whether a
   * primary has answered, which is false at once if the server has yet to answer an earlier attempt.
   */
  async #renewAt(server: Endpoint, router: Router): Promise<boolean> {
    const { keys, fence } = this.note;
    const name = nameOf(server);
    if (this.#awaited.has(name) || !this.#isNoteCurrent()) return false;

    const askedAt = this.#clock.earliest();

    this.#awaited.add(name);
    const replies = await Promise.all(keys.map((key) => this.#renewKey(key, router, server).catch((error) => error)));
    this.#awaited.delete(name);

    if (askedAt >= this.#renewedAt && replies.every((reply) => reply === fence)) {
      this.#renewedAt = askedAt;
      this.source.cell.reportRenewal(this.source.version, askedAt);
    }
    return replies.some(isFromPrimary);
  }

  /** Follows one redirection of a cluster, whose slot has moved or is migrating. */
  async #renewKey(key: Arg, router: Router, server: Endpoint): Promise<Reply> {
    try {
      return await this.#renewOrReclaim(key, askerOf(router, server));
    } catch (error) {
      const redirection = this.note.mayFollowPrimary ? redirectionIn(error) : undefined;
      const target = redirection && router.redirectedTo(redirection.address);
      if (!target) throw error;

      return this.#renewOrReclaim(key, askerOf(router, target, redirection.code === "ASK"));
    }
  }

  async #renewOrReclaim(key: Arg, ask: Ask): Promise<Reply> {
    const { owner, ttl, fence } = this.note;
    const renewal = ["LOCK.RENEW", key, owner, `${ttl}`, "GT"];

    try {
      return await ask(renewal);
    } catch (error) {
      if (codeOf(error) !== "QUARANTINE" || !this.#mayReclaim()) throw error;

      // The connection is open, so the reclaim is written in the same step as that check. It counts only if its reply
      // comes before the old deadline.
      const { deadline } = this;
      const reply = await ask([...renewal, "RECLAIM", `${fence}`]);
      if (this.#clock.latest() >= deadline) throw error;
      return reply;
    }
  }

  /**
   * The conditions of RECLAIM in docs/commands.md.
   *
   * - No release was sent. A reclaimable lease was granted to this process, and its note goes before its release or
   *   its hand-over. If the loop releases while the reclaim is on its way, the cell no longer accepts the report, so
   *   nobody relies on the lease.
   * - It has no session, or it would not be reclaimable.
   * - It is still valid. All renewals of a watched lease have the same ttl, so none can have shortened it.
   */
  #mayReclaim(): boolean {
    return this.note.isReclaimable && this.#clock.latest() < this.deadline && this.#isNoteCurrent();
  }

  #isNoteCurrent(): boolean {
    return this.source.cell.version === this.source.version;
  }
}

/** All commands go over one connection. The node to which a slot is migrating needs ASKING before each. */
function askerOf(router: Router, server: Endpoint, isMigrating = false): Ask {
  const connection = router.connectionTo(server);

  return (command) => {
    if (isMigrating) connection.ask(["ASKING"]).catch(ignore);
    return connection.ask(command);
  };
}

function isFromPrimary(reply: unknown): boolean {
  return !(reply instanceof NoAnswerError) && codeOf(reply) !== "READONLY";
}
