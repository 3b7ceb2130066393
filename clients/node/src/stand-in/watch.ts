import type { Directions } from "../drivers/driver.js";
import type { Lease, Watch } from "../lease.js";
import { validity } from "../time.js";
import type { AddressBook, Entry } from "./address-book.js";
import type { Cell } from "./shared-memory.js";
import type { Supervisor } from "./supervisor.js";

/** A lease in a server. */
export interface Watchable extends Lease {
  /** Whether the program has closed its client. */
  readonly isClientClosed: boolean;
  readonly isReclaimable: boolean;
  readonly mayFollowPrimary: boolean;
  /** The way to the lease's server, if it is known now. It stays the same object until it changes. */
  readonly directions: Directions | undefined;
}

/** What all watches share. */
export interface WatchKeeper {
  readonly addressBook: AddressBook;
  readonly supervisor: Supervisor;
  /** Takes back the cell of a watch that has ended. */
  remove(watch: CellWatch): void;
}

/** Keeps the note of one lease up to date. */
export class CellWatch implements Watch {
  /** Its index among the watches of the keeper. A Set would allocate memory for every lock. */
  index = 0;
  /** The directions that the note names. */
  entry?: Entry;
  readonly #keeper: WatchKeeper;
  readonly #lease: Watchable;

  /** Writes the first note into the empty `cell`. */
  constructor(
    keeper: WatchKeeper,
    lease: Watchable,
    readonly cell: Cell,
  ) {
    this.#keeper = keeper;
    this.#lease = lease;
    this.#write(this.#currentEntry());
  }

  get obstacle(): string | undefined {
    return this.#keeper.supervisor.obstacle ?? this.entry?.directions.obstacle;
  }

  /** Whether a thread would have a server to renew at. */
  get needsThread(): boolean {
    return this.entry?.directions.server !== undefined;
  }

  applyRenewal(): void {
    const lease = this.#lease;
    const askedAt = this.cell.reportedRenewal();
    if (askedAt !== undefined) lease.deadline = Math.max(lease.deadline, askedAt + validity(lease.request.terms.ttl));
  }

  update(): void {
    this.#rewrite(this.#currentEntry());
  }

  /** Follows failovers, moved slots, new passwords and a closed client. */
  updateDirections(): void {
    const entry = this.#currentEntry();
    if (entry !== this.entry) this.#rewrite(entry);
  }

  /** The thread reclaims only a lease that has a note. So this must come before the release is sent. */
  end(): void {
    this.cell.clear();
    this.#keeper.remove(this);
  }

  /** A long block often breaks the client's connection, and the next may follow at once. So the last directions stay. */
  #currentEntry(): Entry | undefined {
    if (this.#lease.isClientClosed) return undefined;

    const { directions } = this.#lease;
    return directions ? this.#keeper.addressBook.entryOf(directions) : this.entry;
  }

  #rewrite(entry: Entry | undefined): void {
    this.applyRenewal();
    this.cell.clear();
    this.#write(entry);
  }

  #write(entry: Entry | undefined): void {
    const { fence, deadline, holdEnd, isReclaimable, mayFollowPrimary, owner, request } = this.#lease;
    const { ttl } = request.terms;

    this.entry = entry;
    this.cell.write({
      directionsId: entry?.id ?? 0,
      fence,
      ttl,
      renewedAt: deadline - validity(ttl),
      holdEnd,
      isReclaimable,
      mayFollowPrimary,
      owner,
      keys: request.keys,
    });
  }
}
