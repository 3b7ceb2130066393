import { codeOf } from "./errors.js";
import { type Node, ownReply } from "./replies.js";
import { slotOf } from "./slot.js";

export type Arg = string | Buffer;

/** A client of ioredis (`Redis`, `Cluster`) or node-redis (`createClient`, `createCluster`), as your program has it. */
export interface Client {
  duplicate(...options: never[]): unknown;
}

/** A connection of our own. Once it is closed it is never opened again, and it sends nothing twice. */
export interface Connection {
  readonly ready: Promise<unknown>;
  /** Whether the program has given its connections a name. */
  readonly isNamed: boolean;
  send(command: Arg[]): Promise<unknown>;
  close(): void;
}

/** What is asked of either library. */
export interface Driver {
  readonly prefix: Arg;
  /** False once the program has closed its client. */
  isOpen(): boolean;
  /** How often the client lost its connection: it may then have sent a command twice, without a word. */
  interruptions(): number;
  /** Sends a command by the program's own connection to the server that has `key`. Text may come back as Buffers. */
  send(key: Arg, command: Arg[]): Promise<unknown>;
  /** The client of the one server that has `key`, if that is known. */
  home(key: Arg): Promise<object | undefined>;
  /** The database that the program's connection to `home` uses now, where the library tells. */
  database(home: object): number | undefined;
  /** Opens a connection to the server of `home`, and calls `closed` when it ends, for whatever reason. */
  connect(home: object, database: number | undefined, closed: () => void): Connection;
  /** Calls `closed` when the program closes its client. */
  onClose(closed: () => void): void;
}

export function driverOf(client: Client): Driver {
  if (typeof client?.duplicate === "function") {
    if ("call" in client) return ioredis(client as unknown as IoRedis);
    // Sentinels and pools of node-redis have neither.
    if ("nodeClient" in client || "unref" in client) return nodeRedis(client as unknown as NodeRedis);
  }
  throw new TypeError("client must be one Redis or Cluster of ioredis, or createClient or createCluster of node-redis");
}

const ignore = (): void => {};
// A dead link is found within 15 s, also where nothing is sent because everybody waits.
const KEEP_ALIVE = 5000;

interface IoRedis {
  isCluster: boolean;
  status: string;
  options: {
    keyPrefix?: Arg;
    host?: string;
    port?: number;
    connectionName?: string | null;
    enableAutoPipelining?: boolean;
  };
  slots: string[][];
  condition?: { select: number } | null;
  stream?: { unref(): void };
  nodes(role: "master"): IoRedis[];
  call(...command: Arg[]): Promise<unknown>;
  sendCommand(command: object): Promise<unknown>;
  duplicate(options: object): IoRedis;
  connect(): Promise<void>;
  disconnect(): void;
  on(event: string, listener: () => void): void;
}

type IoCommand = { args: Arg[]; stringifyArguments(): void; toWritable(): Arg };

/**
 * `call` flattens its arguments, which takes a twentieth of the time of a free lock. So this builds the Command of
 * ioredis directly. Nothing if a trial does not give the right bytes: another version may build it in another way.
 */
function builderOf(client: IoRedis): ((words: Arg[]) => object) | undefined {
  try {
    // The class comes from a sample that is not sent. An import could find another version than the client has.
    const sample = client.call.call({ options: {}, sendCommand: (made: object) => made }, "ping");
    Promise.resolve(sample).catch(ignore); // a wrapper of `call` may fail later
    const Command = sample.constructor as new (name?: Arg) => IoCommand;
    const build = (words: Arg[]) => {
      const command = new Command(words[0]);
      command.args = words.slice(1);
      command.stringifyArguments();
      return command;
    };
    return `${build(["a", "b"]).toWritable()}` === "*2\r\n$1\r\na\r\n$1\r\nb\r\n" ? build : undefined;
  } catch {
    return undefined;
  }
}

function ioredis(client: IoRedis): Driver {
  // Only `call` keeps a release behind the writes that wait for the next pipeline.
  const build = client.options.enableAutoPipelining ? undefined : builderOf(client);
  let interruptions = 0;
  client.on("close", () => interruptions++);
  // ioredis sends commands that it does not know to any node, and asks for all slots again at every redirection.
  const nodeOf = (key: Arg): IoRedis | undefined => {
    if (!client.isCluster) return client;
    const address = client.slots[slotOf(key)]?.[0];
    return client.nodes("master").find(({ options }) => `${options.host}:${options.port}` === address);
  };
  return {
    prefix: client.options.keyPrefix ?? "",
    isOpen: () => client.status !== "end",
    interruptions: () => interruptions,
    send(key, command) {
      if (!client.isCluster) return build ? client.sendCommand(build(command)) : client.call(...command);
      return (nodeOf(key) ?? client).call(...command).catch((error) => {
        if (!/^(MOVED|ASK|TRYAGAIN|CLUSTERDOWN)$/.test(codeOf(error) ?? "")) throw error;
        return client.call(...command);
      });
    },
    home: async (key) => nodeOf(key),
    database(home) {
      const { status, condition } = home as IoRedis;
      return status === "ready" ? condition?.select : undefined; // version 5 forgets it while it reconnects
    },
    connect(home, database, closed) {
      const connection = (home as IoRedis).duplicate({
        ...(database !== undefined && { db: database }),
        lazyConnect: true,
        retryStrategy: null,
        reconnectOnError: null,
        autoResendUnfulfilledCommands: false,
        enableAutoPipelining: false,
        commandTimeout: undefined,
        socketTimeout: undefined,
        keepAlive: KEEP_ALIVE,
        maintNotifications: "disabled",
      });
      connection.on("error", ignore);
      connection.on("end", closed);
      const ready = connection.connect().then(() => connection.stream?.unref());
      return {
        ready,
        isNamed: Boolean(connection.options.connectionName),
        send: (command) => connection.call(...command),
        close: () => connection.disconnect(),
      };
    },
    onClose: (closed) => client.on("end", closed),
  };
}

interface NodeRedis extends Node {
  isOpen: boolean;
  options?: { socket?: object; name?: string };
  _keyPrefix?: Arg;
  slots?: { master: object }[];
  nodeClient(node: object): Promise<NodeRedis>;
  duplicate(options: object): NodeRedis;
  connect(): Promise<unknown>;
  destroy(): void;
  unref(): void;
  on(event: string, listener: () => void): void;
}

function nodeRedis(client: NodeRedis): Driver {
  const isCluster = "nodeClient" in client;
  // Replies come as the server sends them, whatever types the program has asked for.
  const send = (to: NodeRedis, command: Arg[]): Promise<unknown> => to.sendCommand(command, { typeMapping: {} });
  const home = async (key: Arg): Promise<NodeRedis | undefined> => {
    if (!isCluster) return client;
    const shard = client.slots?.[slotOf(key)];
    return shard && client.nodeClient(shard.master);
  };
  return {
    prefix: client._keyPrefix ?? "",
    isOpen: () => client.isOpen,
    interruptions: () => 0, // it never sends anything twice
    send(key, command) {
      if (!isCluster) return ownReply(client, () => send(client, command));
      const route = () => client.sendCommand(key, false, command, { typeMapping: {} });
      return home(key).then((node) => (node ? ownReply(node, route) : route()));
    },
    home,
    database: () => undefined,
    connect(home, database, closed) {
      const connection = (home as NodeRedis).duplicate({
        url: undefined, // its parts are among the options
        ...(database !== undefined && { database }),
        socket: {
          ...(home as NodeRedis).options?.socket,
          reconnectStrategy: false,
          socketTimeout: undefined,
          keepAlive: true,
          keepAliveInitialDelay: KEEP_ALIVE,
        },
        commandOptions: { timeout: undefined },
        pingInterval: undefined,
        clientSideCache: undefined,
        maintNotifications: "disabled",
      });
      connection.on("error", closed);
      connection.on("end", closed);
      const ready = connection.connect();
      connection.unref();
      return {
        ready,
        isNamed: Boolean(connection.options?.name),
        send: (command) => send(connection, command),
        close: () => connection.isOpen && connection.destroy(),
      };
    },
    onClose: (closed) => client.on(isCluster ? "disconnect" : "end", closed),
  };
}
