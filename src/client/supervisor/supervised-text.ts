/** A double-buffered string in shared memory. A crash during a write leaves the old value or the new one, never a mix. */

/** The index of the valid half, and the length of each half's text. */
const HEADER_BYTES = 16;

export class SupervisedText {
  readonly #bytes: Buffer;
  readonly #half: number;
  #longest: number;

  constructor(bytes: Buffer) {
    this.#bytes = bytes;
    this.#half = Math.floor((bytes.length - HEADER_BYTES) / 2);
    this.#longest = Math.max(bytes.readUInt32LE(4), bytes.readUInt32LE(8));
  }

  /** Returns false, and keeps the old value, if the text does not fit. */
  write(text: string): boolean {
    if (Buffer.byteLength(text) > this.#half) return false;
    this.#longest = Math.max(this.#longest, Buffer.byteLength(text));
    const next = 1 - this.#bytes.readUInt32LE(0);
    const length = this.#bytes.write(text, HEADER_BYTES + next * this.#half);
    this.#bytes.writeUInt32LE(length, 4 + 4 * next);
    this.#bytes.writeUInt32LE(next, 0);
    return true;
  }

  /** The stored text, or "" if nothing was written. */
  read(): string {
    const half = this.#bytes.readUInt32LE(0);
    const from = HEADER_BYTES + half * this.#half;
    return this.#bytes.toString("utf8", from, from + this.#bytes.readUInt32LE(4 + 4 * half));
  }

  /** Overwrites all that was written. */
  wipe(): void {
    for (const half of [0, 1]) {
      const from = HEADER_BYTES + half * this.#half;
      this.#bytes.fill(0, from, from + this.#longest);
    }
    this.#bytes.fill(0, 0, HEADER_BYTES);
  }
}
