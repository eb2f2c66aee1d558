/**
 * Reserves space for a shared mapping's stores. A store sends no request, so its page gets the space in the READ that caches it, and a
 * refusal of that READ raises SIGBUS. A hole always needs space. So does stored data once space is short, because chunks never change.
 *
 * read(2) must never fail for lack of space, but through the page cache it sends the same READ. So near a limit, descriptors with O_RDWR
 * bypass that cache. For an earlier descriptor, the mount caches a few pages without space, and drops them before it caches more. It
 * refuses READs only after a writeback has proved a mapping. Such a writeback takes its space from the quota's overdraft.
 */
import { discard } from "#common/discard.ts";
import { KIB, MIB } from "#common/protocol/limits.ts";
import type { ByteRange } from "#common/protocol/model/byte-ranges.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import type { ReservedRanges } from "../inodes/reserved-ranges.ts";
import { distance, REGION_BYTES, regionSpans } from "../posix/offsets.ts";
import type { Offset } from "../posix/vfs.ts";
import type { MappedFile } from "../space/mapped-space.ts";
import type { FileWriter } from "../write/file-writer.ts";
import type { OpenFile } from "./open-file.ts";

/** A file's pages that may be cached without space: a small part of the overdraft, and several READs for each refusal by the node. */
const UNRESERVED_MAX_BYTES = MIB;
/** One instruction can need several pages at once. So after pages were dropped, this many READs must fit before more are dropped. */
const READS_AT_ONCE = 4;
/** The largest page of any supported kernel. A larger READ is read-ahead. */
const RETRY_MAX_BYTES = 64 * KIB;

export class PageFaults {
  readonly #namespace: NamespaceCache;
  readonly #writer: FileWriter;

  constructor(namespace: NamespaceCache, writer: FileWriter) {
    this.#namespace = namespace;
    this.#writer = writer;
  }

  /**
   * Call it when a READ that fills the pages of a mappable file has its bytes. Returns null if it may reply. Otherwise the READ must start
   * again when the promise resolves.
   * @throws FsError EDQUOT, ENOSPC
   */
  admit(handle: OpenFile, offset: Offset, size: number): Promise<void> | null {
    const { inode } = handle;
    const { space } = this.#writer;
    const length = distance(offset, inode.size, size);
    // Reservations end at 8 PiB.
    if (typeof offset !== "number" || length === 0 || !Number.isSafeInteger(offset + length)) return null;
    const holes = holesIn(inode, offset, length);
    const wanted = isFault(handle) && space.isShort(this.#namespace) ? [{ start: offset, end: offset + length }] : holes;
    if (wanted.length === 0) return null;
    const file = space.mapped.track(this.#namespace, inode);
    const { reserved, unreserved } = file.pages;
    const missing = outside(wanted, [inode.reserved, reserved, unreserved]);
    if (missing.length === 0 || space.mapped.tryReserve(inode, file, missing)) return null;
    const hasHoles = outside(holes, [inode.reserved]).length > 0;
    if (mayRefuse(handle, file, hasHoles)) return this.#obtainOrRefuse(bytesOf(missing), size > RETRY_MAX_BYTES, hasHoles);
    const isAtLimit = unreserved.bytes >= Math.max(UNRESERVED_MAX_BYTES, READS_AT_ONCE * size);
    if (unreserved.bytes === 0 || isAtLimit) return this.#obtainIfPossible(handle, file, missing, hasHoles);
    addUnreserved(file, missing);
    return null;
  }

  /**
   * Waits for the node, as a write without credit does. After a refused read-ahead the kernel asks for the one page that it needs. Only
   * that READ drops other pages: two windows could otherwise drop each other for ever, under an access that spans both.
   */
  async #obtainOrRefuse(bytes: number, isReadAhead: boolean, hasHoles: boolean): Promise<void> {
    const { space, compactor } = this.#writer;
    const wanted = isReadAhead ? bytes : READS_AT_ONCE * bytes;
    const obtain = (): Promise<void> => space.obtainToReserve(this.#namespace, wanted, { mayOverdraw: !hasHoles });
    await (isReadAhead ? obtain() : compactor.yieldSpace(this.#namespace, () => space.reclaiming(obtain)));
  }

  /** Lets the pages be cached without space if there is none. The earlier such pages are dropped first, which reveals any store. */
  async #obtainIfPossible(handle: OpenFile, file: MappedFile, missing: readonly ByteRange[], hasHoles: boolean): Promise<void> {
    const { space } = this.#writer;
    if (file.pages.unreserved.bytes > 0) await space.mapped.reclaim();
    if (mayRefuse(handle, file, hasHoles)) return;
    try {
      await this.#namespace.unlessOutage(() => space.obtainToReserve(this.#namespace, bytesOf(missing), { mayOverdraw: !hasHoles }));
      if (!this.#namespace.isInOutage) return;
    } catch (error) {
      discard(error);
    }
    addUnreserved(file, missing);
  }
}

/** Whether a READ through this handle comes from a mapping, because read(2) bypasses the page cache. */
function isFault({ isMappable, inode }: OpenFile): boolean {
  return isMappable && !inode.inKernel.openers.hasCachedWriters;
}

function mayRefuse(handle: OpenFile, { hasStores }: MappedFile, hasHoles: boolean): boolean {
  return handle.isMappable && (hasStores || (hasHoles && isFault(handle)));
}

function addUnreserved({ pages }: MappedFile, ranges: readonly ByteRange[]): void {
  for (const { start, end } of ranges) pages.unreserved.add(start, end);
}

/** The parts of a range that have neither stored nor buffered bytes. In a sparse file, a region that is not cached counts as a hole. */
function holesIn({ content, stored, size }: Inode, offset: number, length: number): ByteRange[] {
  const holes: ByteRange[] = [];
  if (stored.allocated >= size) return holes;
  for (const { region, start, end } of regionSpans(offset, length)) {
    const base = region * REGION_BYTES;
    content.visit(region, start, end, (from, to, extent) => {
      if (extent === null) holes.push({ start: base + from, end: base + to });
    });
  }
  return holes;
}

function outside(ranges: readonly ByteRange[], sets: readonly (ReservedRanges | null)[]): readonly ByteRange[] {
  return sets.reduce((rest, set) => (set === null ? rest : rest.flatMap(({ start, end }) => set.gapsIn(start, end))), ranges);
}

function bytesOf(ranges: readonly ByteRange[]): number {
  return ranges.reduce((sum, { start, end }) => sum + end - start, 0);
}
