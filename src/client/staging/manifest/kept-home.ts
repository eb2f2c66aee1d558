import type { BlockProtection } from "#client/crypto/block-protection.ts";

/** The kept pool that has a manifest's data, in place of the mount's own pool. */
export interface KeptHome {
  readonly id: string;
  /** See Pool.key. */
  readonly key: Uint8Array;
  readonly protection: BlockProtection;
  readonly filesPath: string;
  /** Whether this process keeps the pool from being evicted. Until then it serves only the manifest. */
  readonly isHeld: boolean;
  /** Call it when the manifest serves an inode of the dataset. */
  hold(): void;
  /** Tells the pool's owner that a read has failed. */
  report(): void;
}
