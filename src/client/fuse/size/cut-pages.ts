/**
 * When the kernel takes a lower size, it zeroes the rest of the last page. A write(2) copies its bytes into the pages and unlocks them, and
 * its request carries whatever they hold once the mount reads it. So a cut between the two puts zeros into the request.
 *
 * resizer.ts prevents that: it cuts while the inode's lock is held, or else first drops the page, which leaves it to the request. That
 * leaves a writer that has stalled with the lock, and a mount without a probe, whose replies do the cut. This file recognizes their requests.
 */
import { distance } from "#client/fs/posix/offsets.ts";
import type { Offset } from "#client/fs/posix/vfs.ts";
import { pageBytes } from "#ffi/libc/libc.ts";

/** The bytes that a cut to this size zeroes. */
export function bytesToPageEnd(size: Offset): number {
  const page = BigInt(pageBytes());
  return Number((page - (BigInt(size) % page)) % page);
}

export class CutPages {
  /** The sizes of the cuts that may have zeroed the bytes of a write whose request has not arrived yet. */
  readonly #sizes = new Set<Offset>();

  get isEmpty(): boolean {
    return this.#sizes.size === 0;
  }

  add(size: Offset): void {
    if (bytesToPageEnd(size) > 0) this.#sizes.add(size);
  }

  /** Call it when the cuts have ended, and no write can be between its copy and its request. */
  clear(): void {
    this.#sizes.clear();
  }

  /** Whether a write has only zeros in the bytes that one of the cuts zeroes. They may also be the application's own. */
  mayHaveZeroed(offset: Offset, data: Uint8Array): boolean {
    return this.#sizes.values().some((size) => {
      const pageEnd = BigInt(size) + BigInt(bytesToPageEnd(size));
      const part = data.subarray(distance(offset, size, data.length), distance(offset, pageEnd, data.length));
      return part.length > 0 && part.every((byte) => byte === 0);
    });
  }
}
