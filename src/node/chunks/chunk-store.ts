/**
 * The interface of a store of one tenant's encrypted chunks. Every store passes testing/conformance.ts, and throws NodeError: not_found,
 * no_space, io or damaged. open-stores.ts selects the implementation.
 *
 *   local/        chunks as files in a directory
 *   objects/      chunks in an object store, through s3/ or rados/; placement/ picks each tenant's store
 *   disk-cache/   caches an object store's chunks on the node's disk
 *   fence/        keeps a late deletion from removing a chunk that is in use again
 *
 * An upload is held for its session, waits for a slot (disk-slots.ts), and is stored once (write-once.ts), with a checksum
 * (trailer.ts). A read from an object store tries the disk cache first.
 */

import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { CHUNK_HEADER_BYTES, SEALED_CHUNK_MAX_BYTES, TAG_BYTES } from "#common/protocol/limits.ts";
import type { ChunkNames } from "./chunk-names.ts";
import type { StoreRecords } from "./store-records.ts";

/** Reserved and in-flight bytes on one disk, for all tenants. */
export interface PromisedBytes {
  bytes: number;
}

/** Header, and one block with at least one byte. */
const SEALED_CHUNK_MIN_BYTES = CHUNK_HEADER_BYTES + 1 + TAG_BYTES;

/**
 * Chunks in one batch of deletions, whose marks fit into one transaction of etcd. S3 would take 1,000, but needs seconds for them, and an
 * upload of one of the chunks waits for the whole batch.
 */
export const BATCH_CHUNKS_MAX = 100;

export interface ChunkInfo {
  id: Uint8Array;
  /** See chunk-names.ts. */
  nameNumber: number;
  /** Encrypted size. */
  bytes: number;
  /** Time of the last put, in milliseconds since the epoch. An object store forgets deduplicated puts when its node stops. */
  touchedMs: number;
}

export interface DeletionCandidate {
  readonly id: Uint8Array;
  /**
   * The time of the chunk's last put, as a listing has shown it; 0 if only the recent puts of this process matter. An object store then
   * need not be asked for it.
   */
  readonly touchedMs?: number | undefined;
}

export type KeepChunk = (id: Uint8Array, touchedMs: number) => MaybePromise<boolean>;

export interface ChunkPart {
  bytes: Uint8Array;
  totalBytes: number;
  /** Call once when `bytes` is no longer used. Otherwise the JavaScript garbage collector frees them. */
  release?: () => void;
}

/** Part of a chunk's file, which is in the page cache. The chunk starts at the file's first byte. */
export interface OpenPart {
  /** The file's descriptor, which the receiver closes. */
  readonly fd: number;
  readonly length: number;
  readonly totalBytes: number;
}

/** Another node's report that it has stored or found a chunk. `revision`: see ChunkNames.isSince. */
export interface StoredElsewhere {
  /** Encrypted size. */
  readonly bytes: number;
  readonly existed: boolean;
  readonly revision: number;
}

/** An upload with this restriction repairs nothing. It comes from a grant, or reaches a node that is not the tenant's owner. */
export interface UploadRestriction {
  /** Asked if the store lacks the chunk. True refuses the upload. */
  isReferenced(id: Uint8Array): MaybePromise<boolean>;
  /** Present if a chunk server writes to its node's own disk. */
  readonly turn?: WriteTurn | undefined;
}

/** A chunk server's permission to write one chunk to its node's own disk. No other process writes or deletes that chunk meanwhile. */
export interface WriteTurn {
  readonly temporaryPath: string;
  /** Other tenants are using the disk, so a large chunk must be written in pieces. */
  readonly isCrowded: boolean;
}

/**
 * Lets a chunk server store a chunk of `bytes`. `write` resolves, once that server has stopped writing, to whether the chunk is durable.
 * It is not called if only the node may store the chunk.
 */
export type DelegateWrite = (id: Uint8Array, bytes: number, write: (turn: WriteTurn) => Promise<boolean>) => Promise<void>;

export type TakeMemory = (bytes: number) => Uint8Array;

export interface ChunkStore {
  /** A line for `kiseki status` while the tenant's own disk is not mounted. */
  readonly problem?: string | null;
  /**
   * Resolves when the chunk is durable. An existing chunk is compared: see write-once.ts. `body` must not change meanwhile.
   * `isPromised`: space was reserved for it, so it may also use the reserve for records. `crc`: the CRC32 of `body`, if known.
   */
  put(id: Uint8Array, body: Uint8Array, isPromised?: boolean, crc?: number, restriction?: UploadRestriction): Promise<{ existed: boolean }>;
  /** Present only for a single node's own disk. */
  readonly delegate?: DelegateWrite | undefined;
  /** Whether the store itself lets only one of two nodes create a chunk. It may write a probe. */
  hasExclusiveCreate(): Promise<boolean>;
  /** Accepts a chunk that another cluster node has stored, as if it were just put. False if it is missing or differs, and must be put. */
  take(id: Uint8Array, stored: StoredElsewhere): Promise<boolean>;
  /**
   * `length` bytes from `offset`, or fewer at the end. A read of the whole chunk is verified, and throws "damaged" on a mismatch.
   * `take` supplies the memory: at most CHUNK_MAX_BYTES plus four pages, in whole pages for O_DIRECT.
   * `isStream`: the reader expects to want the rest too. That is the default.
   */
  get(id: Uint8Array, offset: number, length: number, take?: TakeMemory, isStream?: boolean): MaybePromise<ChunkPart>;
  /** Like get, for sendfile(2). null or absent: use get. */
  openPart?(id: Uint8Array, offset: number, length: number): Promise<OpenPart | null>;
  exists(id: Uint8Array): MaybePromise<boolean>;
  /** Whether the chunk is known to exist, without a request to the store. Absent where `exists` needs none. */
  isKnown?(id: Uint8Array): boolean;
  /** The chunk's size with `extraBytes`; null unless it exists. The store is not asked for a chunk that was recently put or taken. */
  storedBytes(id: Uint8Array): MaybePromise<number | null>;
  /**
   * Deletes the chunk unless `keep`, which gets the time of the last put, returns true. It is called before each attempt. Throughout the
   * call, puts of this id wait and `exists` returns false.
   */
  delete(id: Uint8Array, keep: (touchedMs: number) => MaybePromise<boolean>): Promise<boolean>;
  /**
   * Applies `delete` to up to BATCH_CHUNKS_MAX chunks, with few round trips. A missing chunk may count as deleted if it has `touchedMs`.
   * @returns the number of deleted chunks
   * @throws FailedDeletions (chunk-locks.ts), after all deletions have ended
   */
  deleteBatch(chunks: readonly DeletionCandidate[], keep: KeepChunk): Promise<number>;
  /**
   * Lists one of CHUNK_PARTS parts in pages (listing.ts), in any order. A page may be empty, and chunks may be put and deleted meanwhile.
   * It omits objects with former names (chunk-names.ts), and deletes them if `mayDiscard` allows it.
   */
  listPart(part: number, mayDiscard?: () => Promise<boolean>): AsyncIterable<ChunkInfo[]>;
  /** Reads the store itself, past all caches. @returns a description of the chunk's corruption, or null */
  verify(id: Uint8Array): Promise<string | null>;
  /** The store's size, and the space available for chunks. */
  space(): { totalBytes: number; freeBytes: number };
  /** Whether the store is a directory, where reserved space is certain to be available. */
  readonly isOwnDisk: boolean;
  /** The chunks whose deletions should be in flight now, in all batches together. */
  readonly deletionsAtOnce: number;
  /** A chunk's storage overhead, which quotas count. */
  readonly extraBytes: number;
  /** Reserved space, shared by all stores on the disk. */
  readonly promised: PromisedBytes;
  close(): void;
}

/** The stores of all tenants of a node, in one place. */
export interface ChunkStores {
  /** The store's own records. They are absent if the chunks are in the data directory. */
  readonly records?: StoreRecords | undefined;
  /** The tenant's chunk store. For `names`, see chunk-names.ts. @throws NodeError */
  of(tenant: string, names?: ChunkNames): ChunkStore;
  /** Deletes all chunks of a shredded tenant, or returns early on `stop`. @throws NodeError */
  remove(tenant: string, stop: AbortSignal): Promise<void>;
  close(): MaybePromise<void>;
}

export function isSealedSize(bytes: number): boolean {
  return bytes >= SEALED_CHUNK_MIN_BYTES && bytes <= SEALED_CHUNK_MAX_BYTES;
}

/** @throws NodeError "bad_request" */
export function checkSealedSize({ length }: Uint8Array): void {
  if (isSealedSize(length)) return;
  throw new NodeError(
    "bad_request",
    `expected an encrypted chunk of ${SEALED_CHUNK_MIN_BYTES} to ${SEALED_CHUNK_MAX_BYTES} bytes, got ${length}`,
  );
}
