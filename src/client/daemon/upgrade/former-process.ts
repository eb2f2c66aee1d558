/** A mount's previous process: alive and handing over (incoming-handover.ts), or crashed (dead-process.ts). */

import type { FormerClient } from "#client/assembly/client-job.ts";
import type { Filesystem } from "#client/fs/filesystem.ts";
import type { MountLocks } from "#client/fs/locks/mount-locks.ts";
import type { FormerSession } from "#client/supervisor/supervised-memory.ts";
import type { BeginResponse, HandedState, HandOverResponse } from "./handover-messages.ts";

export interface FormerProcess extends FormerClient {
  readonly alive: Pick<BeginResponse, "pid" | "sessionId" | "areImagesVerified" | "grantSerial" | "renewalProof"> | null;
  /**
   * The old session of a live upgrade, or null. It is valid after handOver(). A crashed process has one if it died before the end of its
   * own live upgrade.
   */
  readonly formerSession: FormerSession | null;
  /** Pauses the mount until taken() or the exit of this process. */
  handOver(accepts: HandedState[]): Promise<HandOverResponse & { device: number }>;
  /** Restores the applications' locks. Call it after taken(), before any request is read. */
  lockAgain(locks: MountLocks, filesystem: Filesystem): void;
  /** Takes ownership of the mount and, with `ownsPool`, of its pool. @throws ControlError if the old process has resumed */
  taken(ownsPool: boolean): Promise<void>;
  /** Waits until the locks are inherited, and lets the old process exit. Never rejects. */
  finish(): Promise<void>;
  /** Cancels an incomplete handover, so that the old process resumes. Never rejects. */
  close(): Promise<void>;
}
