/** The parts of a client that kept pools use. */
import type { DiskCache } from "#client/cache/disk/disk-cache.ts";
import type { Origin } from "#client/cache/kept/kept-record.ts";
import type { KeptTtl } from "#client/cache/kept/kept-ttl.ts";
import type { BlockArena } from "#client/cache/memory/block-arena.ts";
import type { ChunkRef } from "#client/crypto/chunk-seal.ts";
import type { KeyRing } from "#client/crypto/key-ring.ts";
import type { Logger } from "#common/log.ts";
import type { AnyCalls } from "../any-calls.ts";
import type { Manifest } from "../manifest/manifest.ts";

export interface KeptSettings {
  /** cache_shared. */
  readonly path: string;
  /** Has a node confirm that the client's credentials may read its snapshot. null: the snapshot is gone. @throws NodeError, TransportError */
  readonly origin: () => Promise<Origin | null>;
  /** The limit of one pool. */
  readonly maxBytes: number;
  /** The limit of all pools together, for a filesystem of this size. */
  readonly directoryMaxBytes: (filesystemBytes: number) => number;
  /** How long an unused pool is kept. */
  readonly ttl: KeptTtl;
  /** Adds the keys of later rotations to the client's ring. @throws NodeError, TransportError */
  readonly fetchKeys: () => Promise<void>;
  /** The ids of the pools that the mount has held before its live upgrade or crash. null: they are unknown. */
  readonly formerHolds: () => Promise<readonly string[] | null>;
  /** Records those ids for the process that follows a crash. */
  readonly noteHolds: (ids: readonly string[]) => void;
}

export interface KeeperOptions {
  readonly settings: KeptSettings;
  readonly node: AnyCalls;
  readonly keys: KeyRing;
  readonly arena: BlockArena;
  /** Fetches blocks from the node, and decrypts and verifies them. */
  readonly get: (ref: ChunkRef, first: number, cells: readonly number[]) => Promise<void>;
  /** The timeout of `get`. */
  readonly getTimeoutMs: number;
  /** The mount that stages, or null. */
  readonly mount: { readonly poolPath: string; readonly disk: DiskCache; serveChunksOf(unfinished: Manifest): void } | null;
  readonly log: Logger;
}
