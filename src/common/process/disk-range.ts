/** Bytes of a local file, described by numbers alone, so that any thread can read and verify them. */
import { read } from "node:fs";
import { BLOCK_BYTES, KIB } from "#common/protocol/limits.ts";

/** Each reply slot has a buffer of this size. It holds nearly every picture of a training set. */
export const DISK_RANGE_MAX_BYTES = 512 * KIB;

/** Consecutive blocks of a chunk. */
export interface DiskBlocks {
  readonly fd: number;
  readonly position: number;
  /** At most DISK_RANGE_MAX_BYTES. */
  readonly bytes: number;
  /** `bytes`, rounded up for O_DIRECT. */
  readonly paddedBytes: number;
  /** The CRC32 of each block. */
  readonly crcs: ArrayLike<number>;
}

/** The part of some blocks that a read wants. */
export interface DiskRange extends DiskBlocks {
  readonly start: number;
  readonly length: number;
  /** The descriptor stays open until this call. `isServed`: the blocks were intact. */
  release(isServed: boolean): void;
}

/** Reads in the runtime's thread pool, because the disk can hang. `into` must be aligned for O_DIRECT. */
export function readVerified(
  { fd, position, bytes, paddedBytes, crcs }: DiskBlocks,
  into: Uint8Array,
  done: (isIntact: boolean) => void,
): void {
  read(fd, into, 0, paddedBytes, position, (error, count) => {
    let isIntact = error === null && count >= bytes;
    for (let at = 0; isIntact && at < bytes; at += BLOCK_BYTES)
      isIntact = Bun.hash.crc32(into.subarray(at, Math.min(bytes, at + BLOCK_BYTES))) === crcs[at / BLOCK_BYTES];
    done(isIntact);
  });
}
