/** A mount's previous process: alive and handing over (incoming-handover.ts), or crashed (supervisor/dead-process.ts). */
import type { FullKeyMaterial } from "../../crypto/key-ring.ts";
import type { Filesystem } from "../../fs/filesystem.ts";
import type { MountLocks } from "../../fs/locks/mount-locks.ts";
import type { BeginResponse, HandedState, HandOverResponse } from "./handover-messages.ts";

/** The previous process's pool. That process owns it until the handover completes. */
export interface LentPool {
  readonly id: string;
  readonly path: string;
  readonly lockFd: number;
}

export interface FormerProcess {
  readonly knownStore: BeginResponse["knownStore"];
  /** In the order of their indexes. */
  readonly namespaces: readonly string[];
  /** A live process keeps its own session at the node. null: it has crashed, and this process resumes its session. */
  readonly alive: Pick<BeginResponse, "pid" | "sessionId" | "areImagesVerified" | "grantSerial" | "renewalProof"> | null;
  /** The tenant's data keys, which the caller must wipe. null: fetch them from the node. */
  takeKeys(): FullKeyMaterial | null;
  /** Returns the pool once, if it is at this path. null: the mount has another pool, or none. */
  takePool(path: (id: string) => string): LentPool | null;
  /** The pool's chunk list, for DiskCache.restore(). */
  readonly chunks: Uint8Array;
  /** Pauses the mount until taken() or the exit of this process. */
  handOver(accepts: HandedState[]): Promise<HandOverResponse & { device: number }>;
  /** Restores the applications' locks. Call it after taken(), before any request is read. */
  lockAgain(locks: MountLocks, filesystem: Filesystem): void;
  /** Takes ownership of the mount and, with `ownsPool`, of its pool. @throws ControlError if the old process has resumed */
  taken(ownsPool: boolean): Promise<void>;
  /** Lets the old process exit. Never rejects. */
  finish(): Promise<void>;
  /** Cancels an incomplete handover, so that the old process resumes. Never rejects. */
  close(): Promise<void>;
}
