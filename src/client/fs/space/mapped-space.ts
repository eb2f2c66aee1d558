/**
 * The space for a shared mapping's stores. A store sends no request, and the kernel drops it if its writeback fails. So:
 *
 *   a READ that caches holes   holds credit for them. Their writeback uses it, and dropping the pages frees the rest.
 *   without credit             the file gets an allowance of pages, because a load and a read(2) send the same READ, and must not fail.
 *   after each allowance       the pages are dropped, which reveals any store. Then the next fault is refused, and raises SIGBUS.
 *   a writeback                is not refused. It uses the quota's overdraft, or else stays buffered until there is space.
 *
 * The counts are estimates, because nothing tells which pages the kernel has evicted. The last rule covers the difference.
 */
import { discard } from "#common/discard.ts";
import { MIB } from "#common/protocol/limits.ts";
import { type ByteRange, hull, WHOLE_FILE } from "#common/protocol/model/byte-ranges.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { isOutOfSpace } from "../posix/errno.ts";
import { REGION_BYTES, regionSpans } from "../posix/offsets.ts";
import type { Offset } from "../posix/vfs.ts";
import { endOffsetOf, pagesWithin } from "../ranges/mapped-pages.ts";
import type { Compactor } from "../write/compaction/compactor.ts";
import type { WriteSpace } from "./write-space.ts";

/** Half of the smallest overdraft, and four of the largest READs: one instruction can need several pages at once. */
const ALLOWANCE_BYTES = 4 * MIB;
/** The most credit for one file's pages. The kernel writes a longer run of stores back while it grows. */
const HELD_MAX_BYTES = 256 * MIB;
/** An idle file's pages are dropped after this time, by which the kernel has written them back in batches. A drop writes single pages. */
const IDLE_MS = 40_000;
/** The same time near a limit, where other mounts may need the space. */
const IDLE_IF_SHORT_MS = 2_000;
/** An idle file keeps less credit than this, so that a small mapping keeps its pages. */
const IDLE_KEPT_BYTES = MIB;
/** The least part of the overdraft that is requested. Each request follows a flush, so single pages would become single chunks. */
const OVERDRAWN_MIN_BYTES = MIB;

class MappedFile {
  readonly namespace: NamespaceCache;
  /** The credit for the cached holes. */
  heldBytes = 0;
  /** The bytes that may still be cached without credit, or null while the node grants credit. */
  allowance: number | null = null;
  /** Spans the pages that count in `heldBytes` or `allowance`, or is null if there are none. */
  span: ByteRange | null = null;
  /** performance.now() when the last of these pages was cached. */
  filledMs = 0;
  /** Whether a writeback has arrived during the present allowance. */
  hasStores = false;
  /** Whether a writeback has found no space at all. Stored bytes then count like holes, because overwriting them needs new chunks. */
  isOverdrawn = false;
  dropping: Promise<unknown> | null = null;
  /** The running request for credit or an allowance. Never rejects. */
  renewal: Promise<unknown> | null = null;

  constructor(namespace: NamespaceCache) {
    this.namespace = namespace;
  }
}

export class MappedSpace {
  readonly #space: WriteSpace;
  readonly #compactor: Compactor;
  readonly #files = new Map<Inode, MappedFile>();

  constructor(space: WriteSpace, compactor: Compactor) {
    this.#space = space;
    this.#compactor = compactor;
  }

  /**
   * Call it when a READ that fills a mappable file's pages has its bytes. Returns null if it may reply. Otherwise it must start again when
   * the promise resolves. `mayBeFault`: its descriptor allows a mapping to store. The promise rejects with FsError EDQUOT or ENOSPC.
   */
  admit(namespace: NamespaceCache, inode: Inode, read: ByteRange, mayBeFault: boolean): Promise<unknown> | null {
    const bytes = this.#files.get(inode)?.isOverdrawn === true ? read.end - read.start : holeBytesIn(inode, read);
    if (bytes === 0) return null;
    const file = this.#files.getOrInsertComputed(inode, () => new MappedFile(namespace));
    if (this.#take(file, bytes)) {
      file.span = hull(file.span ?? read, read);
      file.filledMs = performance.now();
      return null;
    }
    if (file.renewal !== null) return file.renewal;
    const renewing = this.#renew(inode, file, read, mayBeFault).finally(() => {
      file.renewal = null;
    });
    file.renewal = Promise.allSettled([renewing]);
    return renewing;
  }

  #take(file: MappedFile, bytes: number): boolean {
    if (file.allowance !== null) {
      if (file.allowance < bytes) return false;
      file.allowance -= bytes;
      return true;
    }
    const wanted = Math.min(bytes, HELD_MAX_BYTES - file.heldBytes);
    if (!this.#space.canReserve(file.namespace, wanted)) return false;
    file.heldBytes += wanted;
    this.#space.hold(file.namespace, wanted);
    this.#space.used(file.namespace);
    return true;
  }

  async #renew(inode: Inode, file: MappedFile, read: ByteRange, mayBeFault: boolean): Promise<void> {
    const { namespace } = file;
    const hadAllowance = file.allowance !== null;
    const bytes = Math.max(ALLOWANCE_BYTES, read.end - read.start);
    if (hadAllowance) await this.#drop(inode, file);
    try {
      await namespace.unlessOutage(() => this.obtain(namespace, () => this.#space.obtainToReserve(namespace, bytes)));
      file.allowance = namespace.isInOutage ? bytes : null;
      file.isOverdrawn = false;
    } catch (error) {
      if (mayBeFault && isOutOfSpace(error) && ((hadAllowance && file.hasStores) || this.#space.isOverdrawn(namespace))) {
        // The kernel repeats a failed READ, so the refusal lasts until there is space.
        file.allowance = 0;
        throw error;
      }
      discard(error);
      file.allowance = bytes;
    }
    file.hasStores = false;
  }

  /** Runs a request for credit. If it is refused, frees the space that mapped pages and compactions hold. Not for a writeback. */
  obtain(namespace: NamespaceCache, request: () => Promise<void>, beforeWait?: () => void): Promise<void> {
    const reclaiming = async (): Promise<void> => {
      try {
        await request();
      } catch (error) {
        const holders = [...this.#files].filter(([, file]) => file.heldBytes > 0);
        if (!isOutOfSpace(error) || holders.length === 0) throw error;
        beforeWait?.();
        await Promise.all(holders.map(([inode, file]) => this.#drop(inode, file)));
        await request();
      }
    };
    return this.#compactor.yieldSpace(namespace, reclaiming, beforeWait);
  }

  /** Call it when a writeback arrives, which then pays for its pages itself. */
  noteWriteback(inode: Inode, bytes: number): void {
    const file = this.#files.get(inode);
    if (file === undefined) return;
    file.hasStores = true;
    this.#free(file, Math.min(bytes, file.heldBytes));
  }

  /** Gets a writeback whatever credit there is. It must be accepted afterwards. It waits for no drop, because a drop waits for it. */
  async obtainForWriteback(namespace: NamespaceCache, inode: Inode, offset: Offset, bytes: number): Promise<void> {
    const space = this.#space;
    const known = this.#files.get(inode);
    if (known?.isOverdrawn === true && space.isOverdrawn(namespace)) return;
    try {
      await this.#compactor
        .yieldSpace(namespace, () => space.obtainFor(namespace, inode, offset, bytes))
        .catch((error) => (isOutOfSpace(error) ? space.overdraw(namespace, Math.max(bytes, OVERDRAWN_MIN_BYTES)) : Promise.reject(error)));
    } catch (error) {
      discard(error);
      // A small file cannot fill the write buffer. SQLite's index is one, and SQLite does not survive SIGBUS.
      if (!isOutOfSpace(error) || inode.size <= ALLOWANCE_BYTES || !inode.isMappable) return;
      const file = this.#files.getOrInsertComputed(inode, () => new MappedFile(namespace));
      Object.assign(file, { isOverdrawn: true, allowance: 0, span: WHOLE_FILE });
      void this.#drop(inode, file);
    }
  }

  /** Starts to free the credit of idle files. Call it regularly. */
  freeIdle(): void {
    for (const [inode, file] of this.#files) {
      const idleMs = this.#space.isShort(file.namespace) ? IDLE_IF_SHORT_MS : IDLE_MS;
      if (file.heldBytes >= IDLE_KEPT_BYTES && performance.now() - file.filledMs > idleMs) void this.#drop(inode, file);
    }
  }

  /** Call it when no descriptor with O_RDWR is left. The kernel has written all stores back by then. */
  forget(inode: Inode): void {
    const file = this.#files.get(inode);
    if (file === undefined) return;
    this.#files.delete(inode);
    this.#free(file, file.heldBytes);
    this.#space.released(file.namespace);
  }

  /** Resolves when the counted pages are written back and dropped. Never rejects. */
  async #drop(inode: Inode, file: MappedFile): Promise<void> {
    const { namespace, span, heldBytes } = file;
    if (span !== null) {
      file.span = null;
      const dropped = namespace.kernel?.writeBackRange?.(inode.ino, span.start, endOffsetOf(span)).catch(discard);
      file.dropping = Promise.all([file.dropping, dropped]).then(() => {
        // Pages that were cached meanwhile keep their credit.
        this.#free(file, file.span === null ? file.heldBytes : Math.min(heldBytes, file.heldBytes));
        this.#space.released(namespace);
      });
    }
    await file.dropping;
  }

  #free(file: MappedFile, bytes: number): void {
    file.heldBytes -= bytes;
    this.#space.hold(file.namespace, -bytes);
  }
}

/** The bytes of the range's pages that have neither data nor a reservation. As on ext4, a page with a written byte is no hole. */
function holeBytesIn({ content, stored, size, reserved }: Inode, { start, end }: ByteRange): number {
  if (stored.allocated >= size) return 0;
  let bytes = 0;
  for (const span of regionSpans(start, end - start)) {
    const base = span.region * REGION_BYTES;
    content.visit(span.region, span.start, span.end, (from, to, extent) => {
      const pages = extent === null ? pagesWithin({ start: base + from, end: base + to }) : null;
      if (pages !== null) bytes += pages.end - pages.start - (reserved?.bytesIn(pages.start, pages.end) ?? 0);
    });
  }
  return bytes;
}
