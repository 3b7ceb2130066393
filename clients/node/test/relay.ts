/** A TCP proxy on loopback, for what a network does between a client and its server. */
import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";

export class Relay {
  port = 0;
  /** The client's side of every connection so far, the oldest first. */
  readonly sockets: Socket[] = [];
  /** Every reply is held back for this many milliseconds. */
  delay = 0;
  /** While this is set, every new connection is closed at once. */
  isDown = false;
  /** The next request with this word runs, but its connection is cut before the reply. */
  cutAfter?: string;
  /** If this returns a reply, the request gets that one and does not reach the server. Requests must not be pipelined. */
  answer?: (request: string) => string | undefined;
  /** If this returns a promise for data in either direction, they and all later ones in that direction wait for it. */
  holdBack?: (data: string) => Promise<void> | undefined;
  /** All that clients have sent. */
  requests = "";
  readonly #server = createServer({ noDelay: true }, (near) => this.#serve(near));

  /** New connections lead to `target`. */
  private constructor(public target: number) {}

  static async to(target: number): Promise<Relay> {
    const relay = new Relay(target);
    await relay.listen();
    return relay;
  }

  async listen(): Promise<void> {
    await once(this.#server.listen(this.port, "127.0.0.1").unref(), "listening");
    this.port = (this.#server.address() as AddressInfo).port;
  }

  /** Cuts every connection, and closes the port until `listen` is called. */
  refuse(): void {
    this.#server.close();
    this.cut();
  }

  /** Cuts every connection, and accepts no new one until `isDown` is cleared. */
  goDown(): void {
    this.isDown = true;
    this.cut();
  }

  cut(): void {
    for (const socket of this.sockets) socket.destroy();
  }

  async #forward(data: Buffer | string, from: Socket, to: Socket): Promise<void> {
    const hold = this.holdBack?.(String(data));
    if (hold) {
      from.pause();
      await hold;
      from.resume();
    }

    to.write(data);
  }

  #serve(near: Socket): void {
    if (this.isDown) {
      near.destroy();
      return;
    }

    this.sockets.push(near);
    const far = connect({ port: this.target, host: "127.0.0.1", noDelay: true });
    let isDoomed = false;

    near.on("data", (data) => {
      this.requests += data;
      const reply = this.answer?.(String(data));
      if (reply !== undefined) {
        near.write(reply);
        return;
      }

      if (this.cutAfter && data.includes(this.cutAfter)) {
        isDoomed = true;
        this.cutAfter = undefined;
      }
      this.#forward(data, near, far);
    });
    far.on("data", (data) => {
      if (isDoomed) near.destroy();
      else if (this.delay) setTimeout(() => near.write(data), this.delay);
      else this.#forward(data, far, near);
    });

    near.on("error", () => {}).on("close", () => far.destroy());
    far.on("error", () => {}).on("close", () => near.destroy());
  }
}
