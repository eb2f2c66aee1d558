/**
 * Forces garbage collections during a walk. The engine waits until its heap has doubled, and counts L1 as part of it. The inode cache
 * collects only while it gets new inodes, and a walk can pass any number of local or cached entries meanwhile.
 */
import { edenGC } from "bun:jsc";

/** Each entry leaves a few KiB. Only the young generation is collected, so the cost does not depend on the caches. */
const ENTRIES_BEFORE_COLLECTING = 2_048;

let entries = 0;

export function countEntry(): void {
  if (++entries % ENTRIES_BEFORE_COLLECTING === 0) edenGC();
}
