/** Finds the data and the holes of a file. */
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { FsError } from "../posix/errno.ts";
import { offsetInRegion, REGION_BYTES, regionOf, withinRegion } from "../posix/offsets.ts";
import { type Offset, Whence } from "../posix/vfs.ts";
import type { StoredMap } from "../records/composition.ts";
import { walkRegions } from "./region-walk.ts";

/** lseek(2) SEEK_DATA and SEEK_HOLE. Nothing may be dirty. Throws ENXIO. */
export async function seek(namespace: NamespaceCache, inode: Inode, offset: Offset, whence: number): Promise<Offset> {
  const { size } = inode;
  if (offset >= size) throw new FsError("ENXIO");
  if (whence !== Whence.SEEK_DATA && whence !== Whence.SEEK_HOLE) throw new FsError("EINVAL");
  let position = offset;
  for await (const { region, map } of walkRegions(namespace, inode, regionOf(offset))) {
    const regionStart = offsetInRegion(region, 0);
    // Between stored regions there are only holes.
    if (regionStart > position) {
      if (whence === Whence.SEEK_HOLE) return position;
      position = regionStart;
    }
    const found = (whence === Whence.SEEK_DATA ? nextData : nextHole)(map, withinRegion(position));
    if (found < REGION_BYTES) {
      const at = offsetInRegion(region, found);
      if (at < size) return at;
      position = size;
      break;
    }
    position = offsetInRegion(region + 1, 0);
  }
  if (whence === Whence.SEEK_DATA) throw new FsError("ENXIO");
  // The last stored region may extend beyond the end, if another mount has truncated the file.
  if (position > size) return size;
  return position;
}

/** The first byte of data from `position` on, or else the region's end. */
function nextData(map: StoredMap, position: number): number {
  return Math.max(position, map.extents[map.indexAfter(position)]?.start ?? REGION_BYTES);
}

/** The first byte of a hole from `position` on, or else the region's end. */
function nextHole(map: StoredMap, position: number): number {
  let hole = position;
  for (let i = map.indexAfter(position); ; i++) {
    const extent = map.extents[i];
    if (extent === undefined || extent.start > hole) return hole;
    hole = extent.end;
  }
}
