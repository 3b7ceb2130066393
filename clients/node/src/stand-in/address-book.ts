import { getCACertificates } from "node:tls";
import type { Directions } from "../drivers/driver.js";
import { copyablePartOf } from "./copyable.js";
import type { Send } from "./messages.js";

/** Directions as the thread knows them. */
export interface Entry {
  /** The number that notes name. It is never 0. */
  readonly id: number;
  readonly directions: Directions;
}

/** Numbers the directions that are in use, and keeps the thread informed of them. A note has room for a number only. */
export class AddressBook {
  readonly #send: Send;
  readonly #entries = new Map<Directions, Entry>();
  #lastId = 0;
  /** The certificates that the thread was last told of. */
  #certificates?: string[];

  constructor(send: Send) {
    this.#send = send;
  }

  entryOf(directions: Directions): Entry {
    return this.#entries.get(directions) ?? this.#add(directions);
  }

  /** Removes all other entries, and passes on a change of the program's certificates. */
  keepOnly(used: Set<Entry | undefined>): void {
    for (const [original, entry] of this.#entries) {
      if (used.has(entry)) {
        this.#announceCertificatesFor(entry);
      } else {
        this.#entries.delete(original);
        this.#send({ type: "obsolete", id: entry.id });
      }
    }
  }

  /** Tells a new thread of all entries. */
  announceAll(): void {
    this.#certificates = undefined;
    for (const entry of this.#entries.values()) this.#announce(entry);
  }

  #add(original: Directions): Entry {
    const entry = { id: ++this.#lastId, directions: copyablePartOf(original) };

    this.#announce(entry);
    this.#entries.set(original, entry);
    return entry;
  }

  #announce(entry: Entry): void {
    this.#announceCertificatesFor(entry);
    this.#send({ type: "directions", ...entry });
  }

  /**
   * Each thread has its own default certificates, which `--use-system-ca` and `tls.setDefaultCACertificates` change.
   * The first reading takes some milliseconds, so only a client that relies on them pays for it.
   */
  #announceCertificatesFor({ directions: { server, group } }: Entry): void {
    const endpoints = [server, ...(group?.informants ?? [])];
    if (!endpoints.some((endpoint) => endpoint?.isTls && !endpoint.options.ca)) return;

    // Node.js returns the same array until the certificates change.
    const certificates = getCACertificates("default");
    if (certificates === this.#certificates) return;

    this.#certificates = certificates;
    this.#send({ type: "certificates", certificates });
  }
}
