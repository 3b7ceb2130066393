import { Acquisition } from "./acquisition.js";
import { Claim } from "./claim.js";
import type { Client } from "./clients.js";
import type { Arg } from "./drivers/driver.js";
import { type Holder, holdersIn } from "./holders.js";
import type { Lease, Request } from "./lease.js";
import { Link } from "./link.js";
import { checkSentinel, type SentinelOptions, type Terms } from "./options.js";
import { type Clock, realClock } from "./time.js";

/** Where locks are kept: in the servers of a client, or in memory for a test. */
export interface Store<OwnLease extends Lease = Lease> {
  /** What the client puts before each key. */
  readonly prefix: Arg;
  readonly clock: Clock;
  /** Whether the lease was taken through the same client. */
  owns(lease: Lease): boolean;
  /** Stands for whatever this owner has. It asks for nothing. */
  lease(request: Request, owner: string): OwnLease;
  /** Takes the lock, and resolves with the lease that has it. With a session, that may be another one. */
  acquire(lease: OwnLease): Promise<OwnLease>;
  /** Gives what the owner holds already the ttl of `request`. */
  takeOver(lease: OwnLease, request: Request): Promise<OwnLease>;
  holders(key: Arg, terms: Terms): Promise<Holder[]>;
}

/** The client of the testing module has its store under this key. */
export const STORE = Symbol.for("redislock.store");

export function storeOf(client: Client, sentinel: SentinelOptions | undefined): Store {
  checkSentinel(sentinel);

  const inMemory = (client as { [STORE]?: Store } | undefined)?.[STORE];
  if (inMemory) return inMemory;

  const link = Link.of(client);
  if (sentinel) link.driver.topology.configure?.(sentinel);
  return storeInServers(link);
}

function storeInServers(link: Link): Store<Claim> {
  return {
    prefix: link.driver.prefix,
    clock: realClock,
    owns: (lease) => lease instanceof Claim && lease.link === link,
    lease: (request, owner) => new Claim(link, request, owner),
    acquire: (claim) => new Acquisition(claim, claim.request).acquire(),
    takeOver: (claim, request) => new Acquisition(claim, request).takeOver(),
    holders: async (key, terms) => holdersIn(await link.retry({ terms, key }, () => link.ask(key, ["LOCK.INFO", key]))),
  };
}
