import { resolveAddress } from "../../drivers/addresses.js";
import { type Arg, type Endpoint, type Group, ignore } from "../../drivers/driver.js";
import { agreedPrimary, collectReplies } from "../../drivers/survey.js";
import { Connection } from "./connection.js";

/** What a cluster announces as the host of a node if it does not know it. `net.connect` takes "" for localhost. */
const UNKNOWN_HOSTS = ["", "?"];

/**
 * Finds the server for a renewal, and keeps one connection to each at a time. It uses only addresses that the program's
 * client would use: its last one, and those that its Sentinels or its cluster announce, after its address map.
 */
export class Router {
  readonly #group: Group | undefined;
  readonly #connections = new Map<string, Connection>();
  /** The replies to the latest survey that has had any. */
  #replies: unknown[] = [];
  #survey?: Promise<void>;

  /** @param lastServer The server that the program's client was connected to. */
  constructor(
    readonly lastServer: Endpoint,
    group: Group | undefined,
  ) {
    this.#group = group;
  }

  /** Asks the group for its primaries, unless that is under way. Without an answer, the earlier ones still count. */
  async survey(): Promise<void> {
    if (!this.#group) return;

    this.#survey ??= this.#askInformants(this.#group)
      .catch(ignore)
      .finally(() => (this.#survey = undefined));
    await this.#survey;
  }

  /** The primary of `key` that the informants agree on, or else the client's last server. */
  primaryOf(key: Arg): Endpoint {
    const announced = this.#group && agreedPrimary(this.#group.inquiry, this.#replies, key);

    return (announced && this.#endpointAt(announced)) || this.lastServer;
  }

  /** The node that a MOVED or an ASK names. Undefined unless the program's client is one for a cluster. */
  redirectedTo(announced: string): Endpoint | undefined {
    return this.#group?.inquiry.replyFormat === "slots" ? this.#endpointAt(announced) : undefined;
  }

  connectionTo(endpoint: Endpoint): Connection {
    const name = nameOf(endpoint);
    const known = this.#connections.get(name);
    if (known && !known.isClosed) return known;

    const connection = new Connection(endpoint);
    this.#connections.set(name, connection);
    return connection;
  }

  /** As in the client, all primaries have the same login and TLS options. */
  #endpointAt(announced: string): Endpoint | undefined {
    const address = resolveAddress(announced, this.#group?.addressMap);

    return UNKNOWN_HOSTS.includes(address.host) ? undefined : { ...this.lastServer, address };
  }

  async #askInformants({ informants, inquiry }: Group): Promise<void> {
    const connections: Connection[] = [];

    // Each informant fails alone, even if its socket's constructor throws.
    const answers = informants.map(async (endpoint) => {
      const connection = new Connection(endpoint);
      connections.push(connection);
      return connection.ask(inquiry.command);
    });

    try {
      this.#replies = await collectReplies(answers);
    } finally {
      for (const connection of connections) connection.close();
    }
  }
}

/** It is the same for all endpoints with the same address. */
export function nameOf({ address }: Endpoint): string {
  return "path" in address ? address.path : `${address.host}:${address.port}`;
}
