/** Fetches a file's region records, which map its bytes to chunks, and checks that they match its attributes. */
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { regionSpans } from "../posix/offsets.ts";
import type { Offset } from "../posix/vfs.ts";
import { regionFits } from "../records/inode-record.ts";

/** Region records per request. Each may be 1 MiB. */
export const REGIONS_PER_RESPONSE = 4;

/** Caches the regions of a byte range. */
export async function loadRegions(namespace: NamespaceCache, inode: Inode, offset: Offset, length: number): Promise<void> {
  const regions = regionSpans(offset, length).map(({ region }) => region);
  await loadRegionList(namespace, inode, regions);
}

/** Caches regions, and refetches them if the file changes meanwhile. */
export async function loadRegionList(namespace: NamespaceCache, inode: Inode, regions: readonly number[]): Promise<void> {
  const { content } = inode;
  using _pin = content.pinRegions(regions);
  using retry = namespace.shard.queue.retrier();
  for (let conflicts = 0; ;) {
    const wanted = regions.filter((region) => !content.isRegionKnown(region)).slice(0, REGIONS_PER_RESPONSE);
    if (wanted.length === 0) return;
    const askedAt = content.changes;
    const { version } = inode;
    const stored = await namespace.shard.regions(inode, wanted);
    const fits = stored.every(({ generation }, i) => regionFits(inode.stored, wanted[i] as number, generation));
    if (fits && content.changes === askedAt) {
      for (const [i, one] of stored.entries()) content.adoptStored(wanted[i] as number, one);
      continue;
    }
    if (content.changes !== askedAt && inode.version === version) continue;
    // A reader delays the writers only when they have overtaken it twice.
    if (++conflicts > 1) await retry.afterConflict([inode]);
    if (!fits) await requireNewer(namespace, inode, version);
  }
}

/**
 * Call it when extents do not match the attributes. These must then have changed since `version`, which was cached when the extents were
 * requested.
 * @throws FsError EIO if they have not
 */
export async function requireNewer(namespace: NamespaceCache, inode: Inode, version: number): Promise<void> {
  if (!(await hasChanged(namespace, inode, version)))
    throw namespace.shard.rejectResponse(inode.number, "extent map does not match the inode's generation");
}

/** Fetches the inode, and tells whether it has changed since `version`. */
export async function hasChanged(namespace: NamespaceCache, inode: Inode, version: number): Promise<boolean> {
  await namespace.fetch(inode.number);
  // The first fetch may have joined a request which was sent before the change.
  if (inode.version === version) await namespace.fetch(inode.number);
  return inode.version !== version;
}
