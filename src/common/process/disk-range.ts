/** Bytes of a local file, described by plain data, so that any thread can read and verify them. */
import { read } from "node:fs";
import { BLOCK_BYTES, KIB } from "#common/protocol/limits.ts";

/** Each reply slot has a buffer of this size. It holds nearly every picture of a training set. */
export const DISK_RANGE_MAX_BYTES = 512 * KIB;

export const BLOCK_KEY_BYTES = 32;
/** The 32-bit words of an encrypted block's sum. */
export const SUM_WORDS_MAX = 5;

/** The reader's half of src/client/crypto/block-protection.ts. */
export interface BlockVerifier {
  /** Checks a chunk's stored blocks from `first` on, and converts them to plaintext in place. After false, their content is undefined. */
  verify(id: Uint8Array, first: number, blocks: readonly Uint8Array[], sums: ArrayLike<number>): boolean;
}

export type VerifierOf = (key: Uint8Array | undefined) => BlockVerifier;

/** Consecutive blocks of a chunk. */
export interface DiskBlocks {
  readonly fd: number;
  readonly position: number;
  /** At most DISK_RANGE_MAX_BYTES. */
  readonly bytes: number;
  /** `bytes`, rounded up for O_DIRECT. */
  readonly paddedBytes: number;
  /** undefined: the blocks are not encrypted. */
  readonly key: Uint8Array | undefined;
  readonly id: Uint8Array;
  readonly firstBlock: number;
  readonly sums: ArrayLike<number>;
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
  { fd, position, bytes, paddedBytes, key, id, firstBlock, sums }: DiskBlocks,
  verifierOf: VerifierOf,
  into: Uint8Array,
  done: (isIntact: boolean) => void,
): void {
  read(fd, into, 0, paddedBytes, position, (error, count) => {
    const blocks: Uint8Array[] = [];
    for (let at = 0; at < bytes; at += BLOCK_BYTES) blocks.push(into.subarray(at, Math.min(bytes, at + BLOCK_BYTES)));
    done(error === null && count >= bytes && verifierOf(key).verify(id, firstBlock, blocks, sums));
  });
}
