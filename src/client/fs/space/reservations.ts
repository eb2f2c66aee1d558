/**
 * Space that fallocate(2) has reserved: unwritten file ranges, and an upper bound on their size at the node. It is part of the mount's
 * credit (space-credit.ts), so unwritten reservations end with the mount.
 */
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import type { DirtyState } from "../inodes/dirty-state.ts";
import { ReservedRanges } from "../inodes/reserved-ranges.ts";
import type { Offset } from "../posix/vfs.ts";

/** Upper bounds on the node space that dirty data needs. */
export interface OwedSizes {
  /** The space for each 64 KiB block. */
  readonly blockBytes: number;
  /** A fixed overhead, reserved once while there is any reservation. */
  readonly onceBytes: number;
}

export class Reservations {
  readonly #sizes: OwedSizes;
  #bytes = 0;

  constructor(sizes: OwedSizes) {
    this.#sizes = sizes;
  }

  /** The node space for all reservations. */
  get owedBytes(): number {
    return this.#bytes === 0 ? 0 : this.#owedFor(this.#bytes) + this.#sizes.onceBytes;
  }

  #owedFor(bytes: number): number {
    return Math.ceil((bytes / BLOCK_BYTES) * this.#sizes.blockBytes);
  }

  /** The additional node space needed to reserve `bytes` more. */
  owedForMore(bytes: number): number {
    return this.#owedFor(this.#bytes + bytes) + this.#sizes.onceBytes - this.owedBytes;
  }

  /** The bytes of [start, end) that are not reserved yet. */
  missingIn(inode: DirtyState, start: number, end: number): number {
    return end - start - (inode.reserved?.bytesIn(start, end) ?? 0);
  }

  /** The node space already reserved for this write. */
  owedIn(inode: DirtyState, offset: Offset, length: number): number {
    if (this.#bytes === 0 || typeof offset !== "number") return 0;
    const covered = inode.reserved?.bytesIn(offset, offset + length) ?? 0;
    return covered === 0 ? 0 : this.#owedFor(covered) + this.#sizes.onceBytes;
  }

  /** Counts bytes that have no fixed place in a file (mapped-space.ts). A negative number releases them. */
  hold(bytes: number): void {
    this.#bytes += bytes;
  }

  add(inode: DirtyState, start: number, end: number): void {
    this.#bytes -= inode.reservedBytes;
    inode.reserved ??= new ReservedRanges();
    inode.reserved.add(start, end);
    this.#bytes += inode.reservedBytes;
  }

  /** Releases a range that was written, truncated or punched. */
  remove(inode: DirtyState, start: Offset, end: Offset): void {
    this.#bytes -= inode.reservedBytes;
    inode.reserved?.remove(start, end);
    this.#bytes += inode.reservedBytes;
  }
}
