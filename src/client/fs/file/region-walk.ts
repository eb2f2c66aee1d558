/** Goes through the regions that a file has stored, and skips its holes. */
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { FILE_MAX_BYTES, minOffset, offsetInRegion, regionOf } from "../posix/offsets.ts";
import type { Offset } from "../posix/vfs.ts";
import { loadRegionList, requireNewer } from "../read/regions.ts";
import type { StoredMap } from "../records/composition.ts";
import { regionFits } from "../records/inode-record.ts";

/** Region records read at once when walking a file's regions. */
const REGIONS_PER_WALK = 8;

type RegionWalk = AsyncGenerator<{ region: number; map: StoredMap }>;

/**
 * The stored regions from `from` on that begin below the offset `end`. The first comes from the cache, because an application that goes
 * through a sparse file asks about the same region for each hole.
 */
export async function* walkRegions(namespace: NamespaceCache, inode: Inode, from: number, end: Offset = FILE_MAX_BYTES): RegionWalk {
  let next = from;
  if (!inode.isStale) {
    while (!inode.content.isRegionKnown(from)) await loadRegionList(namespace, inode, [from]);
    const map = inode.content.storedRegion(from);
    namespace.trimContents();
    if (!map.isEmpty) yield { region: from, map };
    next++;
    if (next > regionOf(minOffset(end, inode.stored.size))) return;
  }
  for await (const found of walkAtNode(namespace, inode, next)) {
    if (offsetInRegion(found.region, 0) >= end) return;
    yield found;
  }
}

async function* walkAtNode(namespace: NamespaceCache, inode: Inode, from: number): RegionWalk {
  for (let next = from, more = true; more;) {
    const { version } = inode;
    const response = await namespace.shard.regionsFrom(inode, next, REGIONS_PER_WALK);
    more = response.more && response.found.length > 0;
    // After a mismatch the attributes must be newer than at the start of the walk, so a delta built on the walk fails its check.
    if (!fits(inode, next, more ? null : Number.POSITIVE_INFINITY, response.found)) await requireNewer(namespace, inode, version);
    for (const one of response.found) {
      yield one;
      next = one.region + 1;
    }
  }
}

/** Whether `found` matches the attributes' regions from `from` up to `end`, or up to the last one found if `end` is null. */
function fits({ stored }: Inode, from: number, end: number | null, found: readonly { region: number; generation: number }[]): boolean {
  const there = new Map(found.map(({ region, generation }) => [region, generation]));
  if (found.some(({ region, generation }) => !regionFits(stored, region, generation))) return false;
  const last = end ?? (found.at(-1)?.region ?? from - 1) + 1;
  for (let region = from; region < Math.min(last, stored.regionGenerations.length); region++) {
    if (!regionFits(stored, region, there.get(region) ?? 0)) return false;
  }
  return true;
}
