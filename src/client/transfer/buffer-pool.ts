/** A limited number of equal buffers, allocated on demand, with a FIFO queue of waiters. */
import { dropPages } from "#ffi/libc/memory.ts";

export class BufferPool {
  readonly #countMax: number;
  readonly #bufferBytes: number;
  #count = 0;
  /** The idle buffers, the most recently used last. */
  readonly #free: Uint8Array[] = [];
  readonly #waiters: ((buffer: Uint8Array) => void)[] = [];

  constructor(countMax: number, bufferBytes: number) {
    this.#countMax = countMax;
    this.#bufferBytes = bufferBytes;
  }

  /** Takes a buffer, synchronously if one is free. The caller must release it. */
  take(): Uint8Array | Promise<Uint8Array> {
    const free = this.#free.pop();
    if (free !== undefined) return free;
    if (this.#count === this.#countMax) return new Promise((resolve) => this.#waiters.push(resolve));
    this.#count++;
    return new Uint8Array(this.#bufferBytes);
  }

  release(buffer: Uint8Array): void {
    const waiter = this.#waiters.shift();
    if (waiter === undefined) this.#free.push(buffer);
    else waiter(buffer);
  }

  /** Frees idle buffers until `count` are left. Their memory returns to the system now, not at the next garbage collection. */
  keep(count: number): void {
    for (const buffer of this.#free.splice(0, Math.max(0, this.#count - count))) {
      dropPages(buffer);
      this.#count--;
    }
  }
}
