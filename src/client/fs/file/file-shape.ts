/** Extent operations other than read and write: truncate, fallocate, and sharing chunks between files. */
import { RANGE_END, rangeAt } from "#common/protocol/model/byte-ranges.ts";
import { regionKey, regionPrefix } from "#common/protocol/model/record-keys.ts";
import { changePending, pendingOf } from "../inodes/attributes.ts";
import type { Inode } from "../inodes/inode.ts";
import { changeInode, type InodeChange } from "../inodes/inode-change.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { modeAfterWrite } from "../inodes/set-id.ts";
import { now } from "../posix/clock.ts";
import { FsError } from "../posix/errno.ts";
import {
  addOffset,
  distance,
  FILE_MAX_BYTES,
  maxOffset,
  offsetInRegion,
  REGION_BYTES,
  regionOf,
  regionSpans,
  withinRegion,
} from "../posix/offsets.ts";
import { type Caller, FallocateMode, type Offset, type SetAttr } from "../posix/vfs.ts";
import { loadRegionList, loadRegions } from "../read/regions.ts";
import type { StoredMap, StoredSource } from "../records/composition.ts";
import {
  cutGeneration,
  generationsBelow,
  grownGeneration,
  type InodeAttributes,
  NO_REGIONS,
  nextGeneration,
  relocatedGeneration,
  withGenerations,
} from "../records/inode-record.ts";
import type { PendingAttributes } from "../records/pending-attributes.ts";
import { applyPending } from "../records/pending-attributes.ts";
import type { PlainPut } from "../shard/change.ts";
import { placeAppended } from "../write/appends.ts";
import type { FileWriter } from "../write/file-writer.ts";
import { regionPut } from "../write/flush.ts";
import { walkRegions } from "./region-walk.ts";

/** Region records per delta: COMMIT_ITEMS_MAX, less a margin for its other items. */
const REGIONS_PER_DELTA = 1_000;
/** Regions cleared per delta. Only the first and last are rewritten; the others are deleted. */
const REGIONS_PER_CLEAR = 512;
/** The limit of one copy_file_range call. It changes at most two regions, which bounds the delta (COMMIT_CHUNKS_MAX). The caller loops. */
export const COPY_MAX_BYTES = REGION_BYTES;

/** Returns the stored attributes as the truncate changes them. */
type Finish = (attributes: InodeAttributes) => Promise<InodeAttributes>;

/** Sets a file's size, together with the rest of the setattr. The caller holds the inode's lock. */
export async function truncate(
  namespace: NamespaceCache,
  writer: FileWriter,
  inode: Inode,
  caller: Caller,
  change: SetAttr,
): Promise<void> {
  const size = change.size ?? 0;
  const { content } = inode;
  // Commit appends first: they follow other mounts' appends, but must not follow the size set here.
  // Likewise writes that are in doubt, whose check would mistake this change for another mount's.
  if (content.appendedFrom !== null || namespace.order.isInDoubt(inode)) await writer.flushLocked(namespace, inode, false);
  const outcome: Outcome = {
    buffered: { number: inode.number, below: namespace.journal?.position ?? 0, cutAt: size },
    request: caller.request ?? 0,
    // An extension also cuts off the writes that another mount buffers beyond the new size.
    range: rangeAt(size),
  };
  // Dirty bytes below the new size stay dirty. Pending attributes are committed with this delta.
  const { pending, stored } = inode;
  let isUncontended = false;
  let followsKernel = false;
  const finish: Finish = async (attributes) => {
    if (inode.inKernel.attributes.hasChangedElsewhere && size !== inode.size && (await change.isRollback?.()) === true)
      throw new FsError("EIO", `inode ${inode.ino}: not truncated after a failed write, because another mount has changed it`);
    followsKernel = size === 0 || inode.inKernel.pages.areCurrent;
    const time = now();
    const merged = applyPending(attributes, { ...pending, mtime: time, ctime: time });
    const done = applyPending(merged, { ...pendingOf(inode, change, caller), mtime: time });
    caller.requireLock?.();
    done.mode = modeAfterWrite(done, caller);
    if (change.mtime !== undefined && change.mtime !== "now") [done.mtimeSec, done.mtimeNsec] = [change.mtime.sec, change.mtime.nsec];
    done.size = size;
    // A truncate to 0 starts the file over, even if all of its bytes are still buffered elsewhere.
    done.generation = size > 0 && size >= attributes.size ? grownGeneration(done.generation) : cutGeneration(done.generation);
    isUncontended = attributes.generation === stored.generation;
    if (isUncontended) namespace.journal?.based(inode.number, done);
    return done;
  };
  // Buffered writes are cut only once the commit has succeeded. Freezing keeps them apart from writes that arrive meanwhile.
  const cutsDirty = size < content.active.end || content.active.bases.size > 0;
  if (cutsDirty) content.freeze();
  try {
    if (size === 0) await cutAll(namespace, inode, finish, outcome);
    else {
      await cutFarTail(namespace, inode, size, finish);
      await cutTail(namespace, inode, size, finish, outcome);
    }
    const { frozen } = content;
    frozen?.truncate(size);
    // The size is stored now. A late flush must not restore it after another mount's truncate.
    if (frozen !== null && frozen.end === size) frozen.end = frozen.endBelow(size);
    if (isUncontended && !inode.isStale) namespace.order.committed(inode, inode.stored);
  } finally {
    if (cutsDirty) content.thaw();
  }
  content.noteZeroed(size, FILE_MAX_BYTES);
  writer.space.unreserve(inode, size, FILE_MAX_BYTES);
  // The kernel truncates its own pages, and the remaining ones stay as valid as they were.
  if (followsKernel && !inode.isStale) inode.inKernel.pages.markCurrent();
  inode.resetPending(content.active.isEmpty ? null : { size: content.active.end });
  if (inode.pending === null) writer.untrack(inode);
  placeAppended(namespace, inode);
}

async function cutAll(namespace: NamespaceCache, inode: Inode, finish: Finish, outcome: Outcome): Promise<void> {
  const applied = (): void => {
    inode.content.wipe();
    inode.content.allRegionsKnown = true;
  };
  await changeInode(namespace, inode, async () => {
    const attributes = await finish(inode.stored);
    attributes.allocated = 0;
    attributes.regionGenerations = NO_REGIONS;
    return { attributes, deletePrefixes: [regionPrefix(inode.number)], applied, ...outcome };
  });
}

/** The range that a delta cuts off, and the journal's fields for a call's last delta. */
type Outcome = Pick<InodeChange, "range" | "buffered" | "request">;

/** Shortens the file in steps while more regions lie beyond `size` than one delta can drop. Each step leaves a valid, shorter file. */
async function cutFarTail(namespace: NamespaceCache, inode: Inode, size: Offset, finish: Finish): Promise<void> {
  if (regionOf(inode.stored.size) - regionOf(size) <= REGIONS_PER_DELTA) return;
  const regions: number[] = [];
  for await (const { region } of walkRegions(namespace, inode, regionOf(size) + 1)) regions.push(region);
  while (regions.length > REGIONS_PER_DELTA) {
    const [first] = regions.splice(-REGIONS_PER_DELTA);
    const shorter = offsetInRegion(first as number, 0);
    await cutTail(namespace, inode, shorter, async (attributes) => ({ ...(await finish(attributes)), size: shorter }), {
      range: rangeAt(shorter),
    });
  }
}

/** Drops the stored extents from `size` on, if any, and sets the size. */
async function cutTail(namespace: NamespaceCache, inode: Inode, size: Offset, finish: Finish, outcome: Outcome): Promise<void> {
  const { content } = inode;
  const lastRegion = regionOf(size);
  const within = withinRegion(size);
  let cut: StoredMap | null = null;
  const applied = (): void => {
    content.dropStoredFrom(within === 0 ? lastRegion : lastRegion + 1);
    if (cut !== null) content.replaceStored(new Map([[lastRegion, cut]]));
  };
  await changeInode(namespace, inode, async () => {
    cut = null;
    if (size >= inode.stored.size) return { attributes: await finish(inode.stored), applied, ...outcome };
    let { allocated } = inode.stored;
    const deletes: Uint8Array[] = [];
    const firstGone = within === 0 ? lastRegion : lastRegion + 1;
    if (regionOf(inode.stored.size) >= firstGone) {
      for await (const { region, map } of walkRegions(namespace, inode, firstGone)) {
        deletes.push(regionKey(inode.number, region));
        allocated -= map.coveredBytes;
      }
    }
    const puts: PlainPut[] = [];
    const generation = nextGeneration(inode.stored.generation);
    const attributes = await finish(inode.stored);
    attributes.regionGenerations = generationsBelow(attributes.regionGenerations, firstGone);
    if (within > 0) {
      await loadRegionList(namespace, inode, [lastRegion]);
      const before = content.storedRegion(lastRegion);
      cut = before.clone();
      cut.clear(within, REGION_BYTES);
      allocated -= before.coveredBytes - cut.coveredBytes;
      if (before.isEmpty) cut = null;
      else {
        puts.push(regionPut(inode, lastRegion, cut, generation));
        attributes.regionGenerations = withGenerations(attributes.regionGenerations, [lastRegion], generation);
      }
    }
    return { attributes: { ...attributes, allocated }, puts, deletes, applied, ...outcome };
  });
}

/** The part of fallocate(2) that punches or zeroes a range. The caller holds the inode's lock. */
export async function zeroRange(
  namespace: NamespaceCache,
  writer: FileWriter,
  inode: Inode,
  caller: Caller,
  mode: number,
  offset: Offset,
  end: Offset,
): Promise<void> {
  const punches = (mode & FallocateMode.PUNCH_HOLE) !== 0;
  // cp --sparse=always punches each hole beyond the end of its copy. A commit for each would send all extents again.
  const isBeyondEnd = punches && offset >= inode.size && namespace.isCurrent(inode) && !inode.content.isHidden;
  if (isBeyondEnd && inode.pending !== null) await markModified(namespace, inode, caller);
  else {
    await writer.flushLocked(namespace, inode, false);
    await clearRange(namespace, inode, caller, offset, end);
  }
  inode.content.noteZeroed(offset, end);
  if (punches) writer.space.unreserve(inode, offset, end);
}

/**
 * The part of fallocate(2) that reserves space, which lasts only for the life of the mount: see Reservations. It takes the inode's lock
 * itself, because WriteSpace.reserve must run without it.
 * @throws FsError EDQUOT, ENOSPC
 */
export async function allocateRange(
  namespace: NamespaceCache,
  writer: FileWriter,
  inode: Inode,
  caller: Caller,
  mode: number,
  offset: Offset,
  end: Offset,
): Promise<void> {
  // Offsets beyond 8 PiB are not tracked, so only check the free space. No site has that much, and a sparse file's tail needs no
  // reservation.
  if (typeof offset === "number" && typeof end === "number")
    await writer.space.reserve(namespace, inode, await inode.locked(() => holesIn(namespace, writer, inode, offset, end)));
  else if (distance(offset, end, Number.MAX_SAFE_INTEGER) > (await namespace.shard.statfs()).freeBytes) throw new FsError("ENOSPC");
  if ((mode & FallocateMode.KEEP_SIZE) === 0) await inode.locked(() => extend(namespace, writer, inode, caller, end));
  else if ((mode & FallocateMode.ZERO_RANGE) === 0) await inode.locked(() => markModified(namespace, inode, caller));
}

/** The stored attributes after a change of the content. @throws FsError EIO: the caller has lost its lock */
function modifiedBy(caller: Caller, { stored }: Inode): InodeAttributes {
  caller.requireLock?.();
  const time = now();
  return applyPending(stored, { mtime: time, ctime: time, mode: modeAfterWrite(stored, caller) });
}

/** Extends a file to at least `size`. A truncate could cut off another mount's concurrent writes beyond it. */
async function extend(namespace: NamespaceCache, writer: FileWriter, inode: Inode, caller: Caller, size: Offset): Promise<void> {
  await writer.flushLocked(namespace, inode, false);
  let followsKernel = false;
  await changeInode(namespace, inode, () => {
    const attributes = modifiedBy(caller, inode);
    followsKernel = inode.inKernel.pages.areCurrent;
    if (size > attributes.size) [attributes.size, attributes.generation] = [size, relocatedGeneration(attributes.generation)];
    return { attributes, request: caller.request ?? 0 };
  });
  if (followsKernel && !inode.isStale) inode.inKernel.pages.markCurrent();
}

async function holesIn(
  namespace: NamespaceCache,
  writer: FileWriter,
  inode: Inode,
  offset: number,
  end: number,
): Promise<{ start: number; end: number }[]> {
  // Dirty bytes already have their own credit.
  await writer.flushLocked(namespace, inode, false);
  const holes: { start: number; end: number }[] = [];
  let from = offset;
  if (offset < inode.stored.size) {
    for await (const { region, map } of walkRegions(namespace, inode, regionOf(offset), end)) {
      const base = region * REGION_BYTES;
      for (const extent of map.extents) {
        const [start, stop] = [base + extent.start, base + extent.end];
        if (stop <= from) continue;
        if (start >= end) break;
        if (start > from) holes.push({ start: from, end: start });
        from = stop;
      }
    }
  }
  if (from < end) holes.push({ start: from, end });
  return holes;
}

/** The equivalent of the kernel's file_modified(), for a call that changes no content. */
async function markModified(namespace: NamespaceCache, inode: Inode, caller: Caller): Promise<void> {
  const time = now();
  const change: PendingAttributes = { mtime: time, ctime: time };
  if (caller.killPriv === true) caller.requireLock?.();
  const mode = modeAfterWrite(inode, caller);
  if (mode !== inode.mode) change.mode = mode;
  if (inode.pending !== null) changePending(namespace, inode, change);
  else await changeInode(namespace, inode, () => ({ attributes: applyPending(inode.stored, change) }));
}

/** Punches a hole. */
async function clearRange(namespace: NamespaceCache, inode: Inode, caller: Caller, offset: Offset, end: Offset): Promise<void> {
  for (let from: Offset | null = offset; from !== null;) from = await clearSome(namespace, inode, caller, from, end);
}

/** Clears as many regions as fit in one delta. Returns the offset at which to continue, or null when done. */
async function clearSome(namespace: NamespaceCache, inode: Inode, caller: Caller, offset: Offset, end: Offset): Promise<Offset | null> {
  const changed = new Map<number, StoredMap>();
  const first = regionOf(offset);
  let next: Offset | null = null;
  let followsKernel = false;
  await changeInode(namespace, inode, async () => {
    followsKernel = inode.inKernel.pages.areCurrent;
    changed.clear();
    next = null;
    let { allocated } = inode.stored;
    const puts: PlainPut[] = [];
    const deletes: Uint8Array[] = [];
    const generation = nextGeneration(inode.stored.generation);
    let { regionGenerations } = inode.stored;
    for await (const { region, map } of walkRegions(namespace, inode, first, end)) {
      const regionStart = offsetInRegion(region, 0);
      if (changed.size === REGIONS_PER_CLEAR) {
        next = regionStart;
        break;
      }
      const after = map.clone();
      after.clear(region === first ? withinRegion(offset) : 0, distance(regionStart, end, REGION_BYTES));
      if (after.coveredBytes === map.coveredBytes) continue;
      allocated -= map.coveredBytes - after.coveredBytes;
      changed.set(region, after);
      if (after.isEmpty) deletes.push(regionKey(inode.number, region));
      else puts.push(regionPut(inode, region, after, generation));
      regionGenerations = withGenerations(regionGenerations, [region], after.isEmpty ? 0 : generation);
    }
    const attributes = { ...modifiedBy(caller, inode), generation: cutGeneration(inode.stored.generation), regionGenerations, allocated };
    const applied = (): void => inode.content.replaceStored(changed);
    return { attributes, puts, deletes, applied, range: rangeAt(offset, distance(offset, next ?? end, RANGE_END)) };
  });
  // The kernel drops the pages of the range itself.
  if (followsKernel && !inode.isStale) inode.inKernel.pages.markCurrent();
  return next;
}

/** The source of a copy_file_range(2). */
export interface CopiedRange {
  readonly namespace: NamespaceCache;
  readonly inode: Inode;
  readonly offset: Offset;
  readonly length: number;
}

/**
 * Makes a range of one file reference the chunks of another, without moving data. Returns the length copied, and the inline pieces, which
 * the caller must write. The caller holds the target's lock, and neither file may be dirty.
 */
export async function shareRange(
  namespace: NamespaceCache,
  caller: Caller,
  { namespace: sourceNamespace, inode: source, offset: sourceOffset, length }: CopiedRange,
  target: Inode,
  targetOffset: Offset,
): Promise<{ length: number; inline: { offset: Offset; data: Uint8Array }[] }> {
  // Use the stored size: concurrent writes are not in the regions yet.
  let count = distance(sourceOffset, source.stored.size, Math.min(length, COPY_MAX_BYTES));
  // The source is not locked, so it can shrink, and its regions can be evicted, before this function resumes.
  while (count > 0 && !regionSpans(sourceOffset, count).every(({ region }) => source.content.isRegionKnown(region))) {
    await loadRegions(sourceNamespace, source, sourceOffset, count);
    count = distance(sourceOffset, source.stored.size, count);
  }
  if (count === 0) return { length: 0, inline: [] };
  const pieces: { position: Offset; length: number; source: StoredSource | null; offset: number }[] = [];
  let done = 0;
  for (const { region, start, end } of regionSpans(sourceOffset, count)) {
    source.content.storedRegion(region).visit(start, end, (from, to, extent) => {
      const offset = extent === null ? 0 : extent.offset + (from - extent.start);
      pieces.push({ position: addOffset(targetOffset, done), length: to - from, source: extent?.source ?? null, offset });
      done += to - from;
    });
  }
  // Inline bytes are written afterwards. Until then the target keeps its old bytes there, so that a crash leaves no zeros.
  const shared = pieces.filter((piece) => piece.source?.kind !== "inline");
  const last = shared.at(-1);
  const changed = new Map<number, StoredMap>();
  if (last !== undefined)
    await changeInode(namespace, target, async () => {
      changed.clear();
      await loadRegions(namespace, target, targetOffset, count);
      for (const piece of shared) layPiece(target, changed, piece);
      let { allocated } = target.stored;
      const puts: PlainPut[] = [];
      const generation = nextGeneration(target.stored.generation);
      for (const [region, map] of changed) {
        allocated += map.coveredBytes - target.content.storedRegion(region).coveredBytes;
        puts.push(regionPut(target, region, map, generation));
      }
      const attributes = modifiedBy(caller, target);
      attributes.generation = generation;
      attributes.regionGenerations = withGenerations(attributes.regionGenerations, changed.keys(), generation);
      attributes.size = maxOffset(attributes.size, addOffset(last.position, last.length));
      const applied = (): void => target.content.replaceStored(changed);
      return { attributes: { ...attributes, allocated }, puts, applied, range: rangeAt(targetOffset, count) };
    });
  const inline = pieces.flatMap(({ position, length: bytes, source: from, offset }) =>
    from?.kind === "inline" ? [{ offset: position, data: from.data.subarray(offset, offset + bytes) }] : [],
  );
  return { length: count, inline };
}

function layPiece(
  target: Inode,
  changed: Map<number, StoredMap>,
  piece: { position: Offset; length: number; source: StoredSource | null; offset: number },
): void {
  let { offset } = piece;
  for (const { region, start, end } of regionSpans(piece.position, piece.length)) {
    const map = changed.getOrInsertComputed(region, () => target.content.storedRegion(region).clone());
    if (piece.source?.kind === "chunk") map.set(start, end, piece.source, offset);
    else map.clear(start, end);
    offset += end - start;
  }
}
