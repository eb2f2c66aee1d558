/**
 * A cache directory on tmpfs, as /tmp is on Debian 13 and on diskless nodes. Its pages count against the memory limit of the writer's cgroup,
 * and without swap the kernel cannot reclaim them: it kills the job instead.
 */
import { existsSync, realpathSync, statfsSync } from "node:fs";
import { dirname } from "node:path";
import { mountOf } from "#common/process/system/mountinfo.ts";
import { MIB } from "#common/protocol/limits.ts";

/** linux/magic.h */
const TMPFS_MAGIC = 0x0102_1994;
/** A client's memory besides L1, as in docs/use/MOUNT.md. */
export const CLIENT_BYTES = 150 * MIB;
/** L2's share of the memory that the client leaves. The rest is for the application. */
const L2_SHARE = 1 / 4;
/** A limit of 0 would disable L2, and with it the adoption of a pool that was staged outside the job. */
const L2_MIN_BYTES = 16 * MIB;

/** Whether files in `directory`, which need not exist yet, would be stored in memory. False if that cannot be told. */
export function isOnTmpfs(directory: string): boolean {
  let existing = directory;
  while (!existsSync(existing)) existing = dirname(existing);
  try {
    // The root of a diskless node is often an overlay, which stores new files in its upper directory.
    const upper = /(?:^|,)upperdir=([^,]+)/.exec(mountOf(realpathSync(existing))?.superOptions ?? "")?.[1];
    return statfsSync(upper ?? existing).type === TMPFS_MAGIC;
  } catch {
    return false;
  }
}

/** The default limit of L2 on tmpfs. Infinity if `memoryBytes`, the cgroup's limit, is. */
export function tmpfsLimitBytes(memoryBytes: number, l1Bytes: number): number {
  return Math.max(L2_MIN_BYTES, Math.floor(((memoryBytes - l1Bytes - CLIENT_BYTES) * L2_SHARE) / MIB) * MIB);
}
