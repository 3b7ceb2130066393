export interface Address {
  host: string;
  port: number;
}

/** How both libraries translate an address that a server announces, `host:port`, into one that the program can reach. */
export type AddressMap = Record<string, Address> | ((address: string) => Address | null | undefined);

export function resolveAddress(announced: string, map?: AddressMap): Address {
  const mapped = typeof map === "function" ? map(announced) : map?.[announced];
  const colon = announced.lastIndexOf(":");
  return mapped ?? { host: announced.slice(0, colon), port: Number(announced.slice(colon + 1)) };
}
