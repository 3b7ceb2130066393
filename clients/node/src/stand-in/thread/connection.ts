import type { Socket } from "node:net";
import { type Arg, type Endpoint, ignore } from "../../drivers/driver.js";
import { NoAnswerError } from "../../errors.js";
import { ANSWER_TIME } from "../../time.js";
import { encode, type Reply, ReplyReader } from "./resp.js";
import { openSocket } from "./sockets.js";

/** A connection of the thread. It closes when all commands are answered, or when the server is silent for too long. */
export class Connection {
  readonly #socket: Socket;
  readonly #reader = new ReplyReader();
  readonly #unanswered: PromiseWithResolvers<Reply>[] = [];
  readonly #silence: NodeJS.Timeout;
  /** The commands that wait until the socket is ready: no password may leave before the certificate is checked. */
  #unsent: Buffer[] | undefined = [];

  constructor(endpoint: Endpoint) {
    this.#socket = openSocket(endpoint, () => this.#flush());
    this.#silence = setTimeout(() => this.close(), ANSWER_TIME);

    this.#socket.on("data", (bytes: Buffer) => this.#receive(bytes));
    this.#socket.on("error", ignore);
    this.#socket.on("close", () => this.#rejectUnanswered());

    // After a failure, the renewals don't get their tokens.
    for (const command of loginOf(endpoint)) this.ask(command).catch(ignore);
  }

  get isClosed(): boolean {
    return this.#socket.destroyed;
  }

  /** Once the connection has had a reply, it writes the command at once. An error reply is a rejection. */
  ask(command: Arg[]): Promise<Reply> {
    if (this.isClosed) return Promise.reject(new NoAnswerError("the connection is closed"));

    if (this.#unsent) this.#unsent.push(encode(command));
    else this.#socket.write(encode(command));

    const answer = Promise.withResolvers<Reply>();
    this.#unanswered.push(answer);
    return answer.promise;
  }

  close(): void {
    this.#socket.destroy();
  }

  #flush(): void {
    this.#socket.write(Buffer.concat(this.#unsent!));
    this.#unsent = undefined;
  }

  #receive(bytes: Buffer): void {
    let replies: Reply[];
    try {
      replies = this.#reader.read(bytes);
    } catch {
      this.close();
      return;
    }

    for (const [index, { resolve, reject }] of this.#unanswered.splice(0, replies.length).entries()) {
      const reply = replies[index]!;
      if (reply instanceof Error) reject(reply);
      else resolve(reply);
    }

    this.#silence.refresh();

    // By then, the callers have sent what follows from these replies, such as a reclaim.
    setImmediate(() => {
      if (this.#unanswered.length === 0) this.close();
    });
  }

  #rejectUnanswered(): void {
    clearTimeout(this.#silence);

    const error = new NoAnswerError("the connection has ended");
    for (const { reject } of this.#unanswered.splice(0)) reject(error);
  }
}

function loginOf({ username, password, database }: Endpoint): Arg[][] {
  const commands = [];

  if (username) commands.push(["AUTH", username, password ?? ""]);
  else if (password) commands.push(["AUTH", password]);
  if (database) commands.push(["SELECT", `${database}`]);

  return commands;
}
