/** Opens sockets as the program's thread would. */
import { connect, type NetConnectOpts, type Socket } from "node:net";
import { isDeepStrictEqual } from "node:util";
import type { Endpoint } from "../../drivers/driver.js";

/** The program's default certificates, until the next TLS connection applies them. */
let newCertificates: string[] | undefined;

/** From now on, an endpoint without the option `ca` trusts these. */
export function trustByDefault(certificates: string[]): void {
  newCertificates = certificates;
}

/** Calls `onReady` when the socket is connected. With TLS, the server's certificate has been checked by then. */
export function openSocket({ address, options, isTls }: Endpoint, onReady: () => void): Socket {
  const all = { ...address, ...options } as NetConnectOpts;
  if (!isTls) return connect(all, onReady);

  // Most threads never connect, and need not load it.
  const tls = process.getBuiltinModule("node:tls");

  // The list lacks the certificates of `--use-openssl-ca`, which all threads trust until they set another list.
  if (newCertificates && !isDeepStrictEqual(newCertificates, tls.getCACertificates("default"))) {
    tls.setDefaultCACertificates(newCertificates);
  }
  newCertificates = undefined;

  return tls.connect(all, onReady);
}
