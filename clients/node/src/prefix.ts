import { listIn } from "./contract.js";
import type { Arg } from "./drivers/driver.js";
import { KeysNotFoundError } from "./errors.js";
import { prefixed } from "./keys.js";
import type { Link } from "./link.js";

/** What COMMAND INFO says: name, arity, flags, the places of the first and the last key, the step between keys, ... */
type Info = [Arg, number, Iterable<Arg>, number, number, number, unknown, unknown, unknown, unknown[]?];

/** Puts the client's key prefix before the keys of a command. The server knows where they are. */
export async function withPrefix(link: Link, key: Arg, command: Arg[]): Promise<Arg[]> {
  if (link.driver.prefix.length === 0) return command;
  const [info] = listIn(await link.ask(key, ["COMMAND", "INFO", command[0]!])) as [Info | null];
  if (!info) return command; // the server will say that it does not know it
  const [, , flags, , , , , , , subcommands] = info;
  // With `stringNumbers` ioredis gives them as text.
  const [first, last, step] = info.slice(3, 6).map(Number) as [number, number, number];
  if ([...flags].map(String).includes("movablekeys") || subcommands?.length) {
    throw new KeysNotFoundError(`the keys of ${command[0]} can't be found: use a client without a key prefix for it`);
  }
  const end = last < 0 ? command.length + last : last;
  const isKey = (at: number): boolean => first > 0 && at >= first && at <= end && (at - first) % step === 0;
  return command.map((word, at) => (isKey(at) ? prefixed(link.driver.prefix, word) : word));
}
