import type { Send } from "./messages.js";
import { Cell } from "./shared-memory.js";

/** In bytes. It fits most leases, so that they can use each other's cells. */
const SMALLEST_CELL = 512;
/** `shrink` retires this part of the free cells. */
const RETIRED_PART = 1 / 10;

/** The cells of shared memory. Leases reuse them, since each new one costs a message to the thread. */
export class CellPool {
  readonly #send: Send;
  readonly #all = new Set<Cell>();
  readonly #free: Cell[] = [];

  constructor(send: Send) {
    this.#send = send;
  }

  /** An empty cell of at least `size` bytes. */
  take(size: number): Cell {
    const free = this.#free.pop();
    if (free && free.size >= size) return free;
    if (free) this.#retire(free);

    const cell = new Cell(new SharedArrayBuffer(Math.max(size, SMALLEST_CELL)));
    this.#all.add(cell);
    this.#announce(cell);
    return cell;
  }

  /** Takes back a cell that is empty again. */
  giveBack(cell: Cell): void {
    this.#free.push(cell);
  }

  /** Retires some free cells, so that a burst does not keep its memory. */
  shrink(): void {
    const surplus = Math.floor(RETIRED_PART * this.#free.length);
    for (const cell of this.#free.splice(0, surplus)) this.#retire(cell);
  }

  /** Tells a new thread of all cells. */
  announceAll(): void {
    for (const cell of this.#all) this.#announce(cell);
  }

  #announce({ memory }: Cell): void {
    this.#send({ type: "cell", memory });
  }

  #retire(cell: Cell): void {
    cell.retire();
    this.#all.delete(cell);
  }
}
