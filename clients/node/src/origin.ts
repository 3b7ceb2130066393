import { randomUUID } from "node:crypto";
import { hostname } from "node:os";
import { basename } from "node:path";

/** The longest host or program. With the random part of an owner all of it is far below 512 bytes. */
const LONGEST = 64;

/** A part of an origin, which people can read, type, and give to a shell without quotes. */
const readable = (name: string): string => name.slice(0, LONGEST).replace(/[^A-Za-z0-9._-]/g, "_") || "unknown";

/** Who asks for locks, in words by which people find it again: host, process and program, `web-7/4121/backup.js`. */
export const origin = `${readable(hostname())}/${process.pid}/${readable(basename(process.argv[1] ?? "node"))}`;

/** Each acquisition has an owner of its own: so a request that is sent again is the same request. */
export const newOwner = (label?: string): string => `${origin}/${randomUUID()}${label ? ` ${label}` : ""}`;

/** The owners of all clients of redislock: `host/process/program/random`, and after a space the label, if there is one. */
const OWNER = /^(?<host>[^/ ]+)\/(?<pid>\d{1,10})\/[^/ ]+\/[^/ ]{16,}(?: (?<label>.*))?$/s;

/** What an owner tells about its holder. An owner in another format tells nothing. */
export function partsOf(owner: string): { label: string; host: string | undefined; pid: number | undefined } {
  const { label = "", host, pid } = OWNER.exec(owner)?.groups ?? {};
  return { label, host, pid: pid === undefined ? undefined : Number(pid) };
}
