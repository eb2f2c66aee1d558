/**
 * The state of one reader thread, and a copy of its request, in shared memory. The main thread can take that request back while the reader
 * uses the pool. Exactly one of the two threads then replies.
 */
import { fuse_in_header } from "#ffi/libfuse3/kernel.ts";

/** A LOOKUP of the longest name fits, and so does a READ. */
export const SLOT_REQUEST_BYTES = 512;

/** A positive state is the serial number of the request for which the reader uses the pool. */
export const SlotState = {
  /** The thread is starting, or has exited. */
  absent: 0,
  idle: -1,
  /** The reader is reading, forwarding or replying to a request. None of these waits for a disk. */
  atDevice: -2,
  /** The main thread has taken the request back, and the reader still waits for the pool. */
  overtaken: -3,
} as const;

const SERIAL_MAX = 2 ** 30;

export class RequestSlot {
  readonly memory: SharedArrayBuffer;
  readonly #request: Buffer;
  readonly #state: Int32Array;
  #serial = 0;

  constructor(memory = new SharedArrayBuffer(SLOT_REQUEST_BYTES + Int32Array.BYTES_PER_ELEMENT)) {
    this.memory = memory;
    this.#request = Buffer.from(memory, 0, SLOT_REQUEST_BYTES);
    this.#state = new Int32Array(memory, SLOT_REQUEST_BYTES);
  }

  get state(): number {
    return Atomics.load(this.#state, 0);
  }

  set state(state: number) {
    Atomics.store(this.#state, 0, state);
  }

  /** The reader calls this before it uses the pool. */
  offer(request: Uint8Array): void {
    this.#request.set(request);
    this.#serial = (this.#serial % SERIAL_MAX) + 1;
    this.state = this.#serial;
  }

  /** The reader calls this after it has used the pool. Returns whether the request is still its own. */
  withdraw(): boolean {
    return Atomics.compareExchange(this.#state, 0, this.#serial, SlotState.atDevice) === this.#serial;
  }

  /** Gives the offered request to the main thread. Returns null if there is none. */
  takeBack(): Uint8Array | null {
    const serial = this.state;
    if (serial <= 0) return null;
    const request = new Uint8Array(this.#request.subarray(0, this.#request.readUInt32LE(fuse_in_header.len)));
    return Atomics.compareExchange(this.#state, 0, serial, SlotState.overtaken) === serial ? request : null;
  }

  /** Zeroes the last request, which may have a file's name. */
  wipe(): void {
    this.#request.fill(0);
  }
}
