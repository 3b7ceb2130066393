/** Finds a primary by asking Sentinels, or the members of a cluster. Both the event loop and its stand-in do that. */
import { fieldsIn } from "../contract.js";
import { ANSWER_TIME, within } from "../time.js";
import { type Arg, type Inquiry, ignore } from "./driver.js";
import { slotOf } from "./slot.js";

/** After the first informant has answered, the others have this many milliseconds. */
const STRAGGLER_TIME = 300;

type SlotRange = [first: unknown, last: unknown, primary: [host: unknown, port: unknown]];

/** Resolves with the replies of the informants that answer in time. Rejects if none does. */
export async function collectReplies(answers: Promise<unknown>[]): Promise<unknown[]> {
  const replies: unknown[] = [];
  const arrivals = answers.map(async (answer) => replies.push(await answer));

  await within(Promise.any(arrivals), ANSWER_TIME);
  await within(Promise.allSettled(arrivals), STRAGGLER_TIME).catch(ignore);
  return replies;
}

/**
 * The primary of `key` that most replies name, as `host:port`. A former primary may still renew, so the word of one
 * outdated informant must not count against the others.
 */
export function agreedPrimary(inquiry: Inquiry, replies: unknown[], key: Arg): string | undefined {
  const votes = replies.flatMap((reply) => primaryIn(inquiry, reply, key) ?? []);

  return votes.find((address) => 2 * votes.filter((vote) => vote === address).length > votes.length);
}

function primaryIn({ replyFormat }: Inquiry, reply: unknown, key: Arg): string | undefined {
  switch (replyFormat) {
    case "address":
      return Array.isArray(reply) ? reply.join(":") : undefined;
    case "fields": {
      const { ip, port } = fieldsIn(reply);
      return `${ip}:${port}`;
    }
    case "slots":
      return primaryOfSlot(reply as SlotRange[], slotOf(key));
  }
}

function primaryOfSlot(ranges: SlotRange[], slot: number): string | undefined {
  for (const [first, last, [host, port]] of ranges) {
    if (host && Number(first) <= slot && slot <= Number(last)) return `${host}:${port}`;
  }
  return undefined;
}
