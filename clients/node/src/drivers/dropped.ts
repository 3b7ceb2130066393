/**
 * ioredis can drop the unanswered commands of a broken connection, and never settle their promises. Early releases of
 * version 5 do that if the next connection breaks in its handshake, and all do without `autoResendUnfulfilledCommands`.
 * A call would then use up its time for retries on one attempt.
 */
import { codeOf, NoAnswerError } from "../errors.js";

interface Connection {
  call(command: string): Promise<unknown>;
  on(event: string, listener: () => void): void;
}

/** Returns a wrapper for the replies of `client`, which rejects those of dropped commands. */
export function watchForDrops(client: Connection): (reply: Promise<unknown>) => Promise<unknown> {
  const unanswered = new Set<(error: unknown) => void>();

  client.on("ready", async () => {
    const earlier = [...unanswered];
    if (earlier.length === 0) return;

    // Replies come in order, so the commands that were resent are answered before this one. An error reply counts, too.
    const isAnswered = await client.call("PING").then(() => true, codeOf);
    if (!isAnswered) return;

    for (const reject of earlier) {
      if (unanswered.delete(reject)) reject(new NoAnswerError("ioredis has reconnected, and dropped the command"));
    }
  });

  return (reply) =>
    new Promise((resolve, reject) => {
      const forget = (): void => void unanswered.delete(reject);

      unanswered.add(reject);
      reply.then(resolve, reject).then(forget);
    });
}
