/** The inputs of openFilesystem. */
import type { ClientConfig, MountConfig } from "#common/config/mount-config.ts";
import type { ClientJob } from "../client-job.ts";

/** The mount options that change the filesystem's behaviour. Without a mount, all may be absent. */
type MountOption =
  | "mountpoint"
  | "subdir"
  | "readOnly"
  | "uid"
  | "trashDays"
  | "buffersChanges"
  | "consistency"
  | "kernelFlags"
  | "pidFile"
  | "writebackCache"
  | "sharedMmap";

export interface FilesystemJob extends Pick<ClientJob, "credentials" | "log" | "smallInFlightMax" | "unreadMs"> {
  readonly config: ClientConfig & Partial<Pick<MountConfig, MountOption>>;
  /** Ends the waits for a storage node, when opening and when closing. */
  readonly stop: AbortSignal;
  /** See NamespaceOptions. */
  readonly evictedMax?: number;
  /**
   * Whether missing root directories are created. False: a namespace that was never mounted stays without a root directory, and every call
   * on that fails with ESTALE.
   */
  readonly createsRoots?: boolean;
  /**
   * Memory for the journal of acknowledged changes that have not reached the node (fs/journal). It outlives this process, so that the next
   * one can replay it. Initially journalBytes() zero bytes. null or absent: a crash loses those changes.
   */
  readonly memory?: Uint8Array | null;
}
