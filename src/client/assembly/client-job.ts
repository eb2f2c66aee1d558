/** The inputs of openClient. Only the first three are required; most others serve a mount that survives its process. */

import type { StoredKey } from "#client/cache/pool/stored-key.ts";
import type { Credentials } from "#client/crypto/credentials.ts";
import type { FullKeyMaterial } from "#client/crypto/key-ring.ts";
import type { SupervisedMemory } from "#client/supervisor/supervised-memory.ts";
import type { ClientConfig } from "#common/config/mount-config.ts";
import type { Logger } from "#common/log.ts";
import type { KnownStore } from "#common/transport/rpc-client/rollback-detector.ts";

export interface ClientJob {
  readonly config: ClientConfig;
  /** The credentials, whose KEK is overwritten. */
  readonly credentials: Credentials;
  readonly log: Logger;
  /** Ends the wait for the first connection. */
  readonly stop?: AbortSignal;
  /** The state for a restart after a crash. null: the client is not supervised. */
  readonly supervised?: SupervisedMemory | null;
  /** The client of the mount's previous process. */
  readonly former?: FormerClient | null;
  /** The session of a crashed process, to resume. null: start a new one. */
  readonly sessionId?: Uint8Array | null;
  /** The part of the client's memory budget that is already in use. */
  readonly usedBytes?: number;
  /** The client leases byte ranges, for POSIX order between mounts. */
  readonly usesRanges?: boolean;
  /** The limit on small transfers in flight, for a client that works on more small files at once than the applications of a mount do. */
  readonly smallInFlightMax?: number;
  /** How long prefetched data waits for its read in bypass mode. */
  readonly unreadMs?: number;
}

/** The previous process's pool. That process owns it until the handover completes. */
export interface LentPool {
  readonly id: string;
  readonly path: string;
  readonly lockFd: number;
  /** The pool's wrapped key, if the pool is encrypted. */
  readonly key?: StoredKey | undefined;
}

/** What a client inherits from a process that is handing over, or has crashed. */
export interface FormerClient {
  readonly knownStore: KnownStore | null;
  /** The former client's namespaces, in the order of their indexes. */
  readonly namespaces: readonly string[];
  /** A live process keeps its own session at the node. null: it has crashed, and this process resumes its session. */
  readonly alive: { readonly pid: number; readonly areImagesVerified?: boolean | undefined } | null;
  /** The tenant's data keys, which the caller must wipe. null: fetch them from the node. */
  takeKeys(): FullKeyMaterial | null;
  /** Returns the pool once, if it is at this path. null: the mount has another pool, or none. */
  takePool(path: (id: string) => string): LentPool | null;
  /** The ids of the kept pools that it holds. null: they are unknown. */
  heldPools(): Promise<readonly string[] | null>;
  /** The pool's chunk list, for DiskCache.restore(). */
  readonly chunks: Uint8Array;
}
