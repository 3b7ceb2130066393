/** RESP2, the protocol of a connection that has sent no HELLO. The thread can't use the program's Redis library. */
import type { Arg } from "../../drivers/driver.js";

export type Reply = string | number | null | Error | Reply[];

/** A reply, and the offset after it. */
interface Parsed {
  reply: Reply;
  end: number;
}

export function encode(command: Arg[]): Buffer {
  const words = command.flatMap((word) => [`$${Buffer.byteLength(word)}\r\n`, word, "\r\n"]);
  return Buffer.concat([`*${command.length}\r\n`, ...words].map((part) => Buffer.from(part)));
}

/** Turns the bytes of one connection into replies. */
export class ReplyReader {
  /** The beginning of the next reply. In Latin-1, each byte is one character. */
  #rest = "";

  /** Returns the replies that these bytes complete. Throws if they are not RESP2. */
  read(bytes: Buffer): Reply[] {
    const text = this.#rest + bytes.toString("latin1");
    const replies = [];
    let offset = 0;

    for (let parsed = parse(text, offset); parsed; parsed = parse(text, offset)) {
      replies.push(parsed.reply);
      offset = parsed.end;
    }

    this.#rest = text.slice(offset);
    return replies;
  }
}

/** Undefined if the reply that begins at `start` is incomplete. */
function parse(text: string, start: number): Parsed | undefined {
  const lineEnd = text.indexOf("\r\n", start);
  if (lineEnd < 0) return undefined;

  const line = text.slice(start + 1, lineEnd);
  const end = lineEnd + 2;

  switch (text[start]) {
    case "+":
      return { reply: line, end };
    case "-":
      return { reply: new Error(line), end };
    case ":":
      return { reply: Number(line), end };
    case "$":
      return line === "-1" ? { reply: null, end } : parseString(text, end, Number(line));
    case "*":
      return line === "-1" ? { reply: null, end } : parseArray(text, end, Number(line));
    default:
      throw new Error("the server does not speak RESP2");
  }
}

function parseString(text: string, start: number, length: number): Parsed | undefined {
  const end = start + length + 2;

  return length >= 0 && end <= text.length ? { reply: text.slice(start, start + length), end } : undefined;
}

function parseArray(text: string, start: number, length: number): Parsed | undefined {
  const reply = [];
  let end = start;

  while (reply.length < length) {
    const element = parse(text, end);
    if (!element) return undefined;

    reply.push(element.reply);
    end = element.end;
  }
  return { reply, end };
}
