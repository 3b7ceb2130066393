/** The thread's connections. It can't use the program's Redis library, and needs only replies of one line. */
import { connect, type NetConnectOpts, type Socket } from "node:net";
import type { Arg, Endpoint } from "../drivers/driver.js";

/** A connection is given up when it has been silent for this many milliseconds. */
const SILENCE_LIMIT = 5000;

/** A command, and who gets its reply. That is a line of RESP, such as `:17`. */
export interface Question {
  command: Arg[];
  onReply?(line: string): void;
}

/** Sends the commands on a new connection, and closes it. After a failure, the remaining ones get no reply. */
export async function exchange(endpoint: Endpoint, questions: Question[]): Promise<void> {
  const all = [...loginOf(endpoint), ...questions];
  const socket = await open(endpoint);
  let answered = 0;
  let rest = "";

  // The password must not leave before the server's certificate is checked.
  socket.once(endpoint.isTls ? "secureConnect" : "connect", () => socket.write(Buffer.concat(all.flatMap(encode))));

  socket.on("data", (data) => {
    const lines = (rest + data).split("\r\n");
    rest = lines.pop()!;

    for (const line of lines) all[answered++]?.onReply?.(line);
    if (answered >= all.length) socket.destroy();
  });

  socket.setTimeout(SILENCE_LIMIT, () => socket.destroy());
  await new Promise((resolve, reject) => socket.on("close", resolve).on("error", reject));
}

async function open({ socket, isTls }: Endpoint): Promise<Socket> {
  const options = socket as NetConnectOpts;
  if (!isTls) return connect(options);

  // Most threads never connect, and need not load it.
  const tls = await import("node:tls");
  return tls.connect(options);
}

/** Their replies are ignored. After a failure, the renewals don't get their tokens. */
function loginOf({ username, password, database }: Endpoint): Question[] {
  const commands = [];

  if (username) commands.push(["AUTH", username, password ?? ""]);
  else if (password) commands.push(["AUTH", password]);
  if (database) commands.push(["SELECT", `${database}`]);

  return commands.map((command) => ({ command }));
}

function encode({ command }: Question): Buffer[] {
  const words = command.flatMap((word) => [`$${Buffer.byteLength(word)}\r\n`, word, "\r\n"]);
  return [`*${command.length}\r\n`, ...words].map((part) => Buffer.from(part));
}
