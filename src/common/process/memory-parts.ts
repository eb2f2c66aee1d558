/** Passes bytes of mapped memory to another thread by address, because a message can share only a SharedArrayBuffer. */
import { type Pointer, toArrayBuffer } from "bun:ffi";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";

/** Bytes that belong at byte `at` of a chunk. The sender keeps them mapped and unchanged until the receiver has responded. */
export interface MemoryPart {
  readonly at: number;
  readonly address: Pointer;
  readonly length: number;
}

/** Copies the parts into a chunk's blocks, of which each but the last has BLOCK_BYTES. */
export function copyParts(parts: readonly MemoryPart[], blocks: readonly Uint8Array[]): void {
  for (const { at, address, length } of parts) {
    const data = new Uint8Array(toArrayBuffer(address, 0, length));
    for (let done = 0; done < length;) {
      const within = (at + done) % BLOCK_BYTES;
      const piece = data.subarray(done, done + BLOCK_BYTES - within);
      (blocks[Math.floor((at + done) / BLOCK_BYTES)] as Uint8Array).set(piece, within);
      done += piece.length;
    }
  }
}
