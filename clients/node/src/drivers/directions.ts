/** What both libraries share in giving directions to another thread. */
import type { AddressMap } from "./addresses.js";
import type { Directions, Group } from "./driver.js";

/** The part of the directions that concerns a failover. */
export type Succession = Omit<Directions, "server">;

/** A client for one address has no group. */
export const noSuccession = (): Succession => ({});

/** @param reason It completes the sentence "The worker thread can't follow a failover, because ...". */
export const unknownSuccession = (reason: string): Succession => ({
  obstacle: `can't follow a failover, because ${reason}`,
});

/**
 * A thread can't call a function of the program. If it used an announced address as it is, the password could reach a
 * machine that the client would never connect to.
 */
export function successionWith(
  addressMap: AddressMap | undefined,
  groupOf: (addressMap: Group["addressMap"]) => Omit<Group, "addressMap">,
): Succession {
  if (typeof addressMap === "function") return unknownSuccession("the client's address map is a function");

  return { group: { ...groupOf(addressMap), addressMap } };
}
