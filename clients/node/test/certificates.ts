import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync } from "node:fs";
import { resolve } from "node:path";
import { nextPort } from "./ports.js";

/** A self-signed certificate, with which a server listens on a second port. */
export interface TlsListener {
  port: number;
  certificate: string;
  certificatePath: string;
  /** The lines for the server's configuration. */
  settings: string[];
}

export async function newTlsListener(): Promise<TlsListener> {
  const folder = resolve(mkdtempSync("tls-"));
  const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert -subj /CN=locks";
  execFileSync("openssl", [...request.split(" "), "-addext", "subjectAltName=IP:127.0.0.1"], {
    cwd: folder,
    stdio: "pipe",
  });

  const port = await nextPort();
  const certificatePath = `${folder}/cert`;
  const files = [`tls-cert-file ${certificatePath}`, `tls-key-file ${folder}/key`];

  return {
    port,
    certificate: readFileSync(certificatePath, "utf8"),
    certificatePath,
    settings: [`tls-port ${port}`, "tls-auth-clients no", ...files],
  };
}
