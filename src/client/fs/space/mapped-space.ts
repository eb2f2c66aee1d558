/**
 * The space for a shared mapping's stores. A store sends no request, and the kernel drops it if its writeback fails. So:
 *
 *   a READ that caches holes   holds credit for them. Their writeback uses it, and dropping the pages frees the rest.
 *   without credit             the file gets an allowance of pages, because a load and a read(2) send the same READ, and must not fail.
 *   after each allowance       the pages are dropped, which reveals any store. If that needs the overdraft, the next fault raises SIGBUS.
 *   a READ that caches data    holds nothing, although chunks never change. The pages are dropped before they exceed the free space.
 *   a writeback                is not refused. It uses the quota's overdraft, or else stays buffered until there is space.
 *
 * The counts are estimates, because nothing tells which pages the kernel has evicted. The last rule covers the difference.
 */
import { discard } from "#common/discard.ts";
import { MIB } from "#common/protocol/limits.ts";
import { type ByteRange, hull, WHOLE_FILE } from "#common/protocol/model/byte-ranges.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { FsError, isOutOfSpace } from "../posix/errno.ts";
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
/** The parts in which a file without space is dropped. A writer gets at most one part further than its changed pages. */
const DROP_STEPS = 256;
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
  /** Counts the writebacks. The first one proves that a mapping stores into the file. */
  writebacks = 0;
  /** The offset of the last of them. */
  lastWriteback: Offset = 0;
  /** Whether a writeback has needed the overdraft, or has found no space at all. In the second case, data counts like holes. */
  shortage: "overdraft" | "stuck" | null = null;
  /** The bytes other than holes that were cached since the last drop of all pages. */
  dataBytes = 0;
  /** The free space is checked when `dataBytes` exceeds this. */
  checkAtBytes = ALLOWANCE_BYTES;
  dropping: Promise<unknown> | null = null;
  #running: Promise<unknown> | null = null;

  constructor(namespace: NamespaceCache) {
    this.namespace = namespace;
  }

  /** Starts `work`, unless other work is running. The result then resolves at the end of that, even after its failure. */
  inTurn(work: () => Promise<void>): Promise<unknown> {
    if (this.#running !== null) return this.#running;
    const working = work().finally(() => {
      this.#running = null;
    });
    this.#running = Promise.allSettled([working]);
    return working;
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
    const bytes = read.end - read.start;
    const holeBytes = this.#files.get(inode)?.shortage === "stuck" ? bytes : holeBytesIn(inode, read);
    if (holeBytes === 0 && inode.size <= ALLOWANCE_BYTES) return null;
    const file = this.#files.getOrInsertComputed(inode, () => new MappedFile(namespace));
    // A request for credit would first repeat the flush that keeps failing.
    if (mayBeFault && file.shortage === "stuck" && inode.needsFlush && this.#space.isOverdrawn(namespace))
      return Promise.reject(new FsError("EDQUOT", `inode ${inode.ino}: earlier stores into its mapping have found no space`));
    if (holeBytes < bytes && file.dataBytes > file.checkAtBytes) return file.inTurn(() => this.#checkFreeSpace(inode, file));
    if (holeBytes > 0) {
      if (!this.#take(file, holeBytes)) return file.inTurn(() => this.#renew(inode, file, Math.max(ALLOWANCE_BYTES, bytes), mayBeFault));
      file.span = hull(file.span ?? read, read);
      file.filledMs = performance.now();
    }
    file.dataBytes += bytes - holeBytes;
    return null;
  }

  #take(file: MappedFile, bytes: number): boolean {
    if (file.allowance !== null) {
      if (file.allowance < bytes) return false;
      file.allowance -= bytes;
      return true;
    }
    const wanted = Math.min(bytes, HELD_MAX_BYTES - file.heldBytes);
    if (!this.#mayHold(file) || !this.#space.canReserve(file.namespace, wanted)) return false;
    file.heldBytes += wanted;
    this.#space.hold(file.namespace, wanted);
    this.#space.used(file.namespace);
    return true;
  }

  /** Near a limit, pages that may only be read must not take the space of other mounts' writes. */
  #mayHold({ writebacks, namespace }: MappedFile): boolean {
    return writebacks > 0 || !this.#isShort(namespace);
  }

  #isShort({ shard }: NamespaceCache): boolean {
    return (shard.lastStatfs?.freeBytes ?? 0) - this.#space.reservedBytes < HELD_MAX_BYTES;
  }

  /** Gets credit or an allowance for this many bytes of holes. */
  async #renew(inode: Inode, file: MappedFile, bytes: number, mayBeFault: boolean): Promise<void> {
    const { namespace } = file;
    await namespace.unlessOutage(() => namespace.shard.noteSpace());
    // A stuck file's drop can wait for space, and has nothing left to reveal.
    if (file.shortage !== "stuck" && (file.allowance !== null || !this.#mayHold(file))) await this.#drop(inode, file);
    if (!this.#mayHold(file) && !this.#space.isOverdrawn(namespace)) {
      file.allowance = bytes;
      return;
    }
    try {
      await namespace.unlessOutage(() => this.obtain(namespace, () => this.#space.obtainToReserve(namespace, bytes)));
      file.allowance = namespace.isInOutage ? bytes : null;
      file.shortage = null;
    } catch (error) {
      // The kernel repeats a failed READ, so a refusal lasts until there is space.
      const isRefused = mayBeFault && isOutOfSpace(error) && (file.shortage !== null || this.#space.isOverdrawn(namespace));
      file.allowance = isRefused ? 0 : bytes;
      if (isRefused) throw error;
      discard(error);
    }
  }

  /** Drops the file's pages if overwriting them could fill the free space. That happens ever more rarely while it reveals no store. */
  async #checkFreeSpace(inode: Inode, file: MappedFile): Promise<void> {
    const { namespace, writebacks } = file;
    await namespace.unlessOutage(() => namespace.shard.noteSpace());
    const safeBytes = (namespace.shard.lastStatfs?.freeBytes ?? 0) / 2;
    if (file.dataBytes <= safeBytes) {
      file.checkAtBytes = Math.max(safeBytes, file.dataBytes + ALLOWANCE_BYTES);
      return;
    }
    file.span = WHOLE_FILE;
    await this.#drop(inode, file);
    file.checkAtBytes = file.writebacks > writebacks ? ALLOWANCE_BYTES : 2 * file.checkAtBytes;
    file.dataBytes = 0;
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
  noteWriteback(inode: Inode, offset: Offset, bytes: number): void {
    const file = this.#files.get(inode);
    if (file === undefined) return;
    file.writebacks++;
    file.lastWriteback = offset;
    this.#free(file, Math.min(bytes, file.heldBytes));
  }

  /**
   * Requests credit for a writeback. Returns false if there is none, and the writeback must be accepted without. Otherwise check covers()
   * again, because concurrent writebacks wait for the same grant. It waits for no drop, because a drop waits for it.
   */
  async obtainForWriteback(namespace: NamespaceCache, inode: Inode, offset: Offset, bytes: number): Promise<boolean> {
    const space = this.#space;
    const file = this.#files.getOrInsertComputed(inode, () => new MappedFile(namespace));
    const isBeyondOverdraft = file.shortage !== null && space.isOverdrawn(namespace);
    if (isBeyondOverdraft && file.shortage === "stuck") return false;
    // A small file cannot fill the write buffer. SQLite's index is one, and SQLite does not survive SIGBUS.
    const mayBeStuck = inode.size > ALLOWANCE_BYTES;
    // An ordinary request flushes all files. That can spare a large file its SIGBUS, but a small one would repeat it for each page.
    const obtaining = (): Promise<void> => space.obtainFor(namespace, inode, offset, bytes);
    let outcome = isBeyondOverdraft && !mayBeStuck ? "refused" : await outcomeOf(this.#compactor.yieldSpace(namespace, obtaining));
    if (outcome === "refused") {
      file.shortage ??= "overdraft";
      outcome = await outcomeOf(space.overdraw(namespace, Math.max(bytes, OVERDRAWN_MIN_BYTES)));
    }
    if (outcome === "refused" && mayBeStuck) {
      const wasStuck = file.shortage === "stuck";
      file.shortage = "stuck";
      file.allowance = 0;
      if (!wasStuck) dropFromEnd(inode, file).catch(discard);
    }
    return outcome === "granted";
  }

  /** Starts to free the credit of idle files. Call it regularly. */
  freeIdle(): void {
    const holders = [...this.#files].filter(([, { heldBytes }]) => heldBytes >= IDLE_KEPT_BYTES);
    // Nothing tells this mount when others bring the limit near.
    for (const namespace of new Set(holders.map(([, file]) => file.namespace))) if (namespace.isConnected) void namespace.shard.noteSpace();
    for (const [inode, file] of holders)
      if (performance.now() - file.filledMs > (this.#isShort(file.namespace) ? IDLE_IF_SHORT_MS : IDLE_MS)) void this.#drop(inode, file);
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

/**
 * Drops the cached pages ahead of a writer, whose next fault then fails. It stops at the changed pages: their writeback can wait for space,
 * and the invalidations of all files would wait with it.
 */
async function dropFromEnd({ ino, size }: Inode, file: MappedFile): Promise<void> {
  const stepBytes = Math.ceil(Math.min(Number(size), Number.MAX_SAFE_INTEGER - DROP_STEPS) / DROP_STEPS);
  for (let step = DROP_STEPS; step > 0 && step * stepBytes > file.lastWriteback; step--)
    await file.namespace.kernel?.invalidateRange(ino, (step - 1) * stepBytes, step * stepBytes);
}

/** How a request for credit ends. The flush of the data reports any failure. */
async function outcomeOf(obtaining: Promise<void>): Promise<"granted" | "refused" | "failed"> {
  try {
    await obtaining;
    return "granted";
  } catch (error) {
    discard(error);
    return isOutOfSpace(error) ? "refused" : "failed";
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
