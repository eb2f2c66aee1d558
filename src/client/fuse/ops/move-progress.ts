/** What the kernel has been told about each directory that another mount has moved (moved-directories.ts). */
import type { Place } from "#client/fs/posix/vfs.ts";

/** What has happened since the move from a place. A promise: the old dentry is being dropped. */
export const progress = new WeakMap<Place, "looked up" | Promise<void> | "dropped">();

/** Records that a listing gives the directory to the kernel, which then moves its dentry as for a lookup. */
export function listedAfterMove(former: Place | null | undefined): void {
  if (former != null && !progress.has(former)) progress.set(former, "looked up");
}
