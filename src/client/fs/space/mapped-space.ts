/**
 * The space that is reserved for cached pages which a shared mapping could fill (../file/page-faults.ts). A writeback uses it up.
 * Nothing tells which of the other pages have changed. So their space is reclaimed by dropping them: the kernel writes the changed ones
 * back first, and the next access sends a READ again.
 */
import { discard } from "#common/discard.ts";
import { KIB, MIB } from "#common/protocol/limits.ts";
import type { ByteRange } from "#common/protocol/model/byte-ranges.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { ReservedRanges } from "../inodes/reserved-ranges.ts";
import type { Reserver } from "./reservations.ts";

/** A file's space is reclaimed after this time without a new page, as unused credit is returned. */
const IDLE_MS = 2_000;
/** An idle file keeps less than this. Reclaiming it would only store SQLite's shared memory early. */
const IDLE_KEPT_BYTES = MIB;
/** The most that a file reserves before its first writeback, because read(2) may be all that fills its pages. */
const BEFORE_STORES_MAX_BYTES = 64 * MIB;
/** Each change of a file's reservation takes time in proportion to its ranges. */
const RANGES_MAX = 2_048;

/** The span of one invalidation. The kernel writes its changed pages back one by one, and all other invalidations wait for that. */
const DROP_BYTES = 256 * KIB;

/** Implemented by WriteSpace. */
interface Ledger {
  tryReserve(namespace: NamespaceCache, reserver: Reserver, ranges: readonly ByteRange[]): boolean;
  release(namespace: NamespaceCache, reserver: Reserver): void;
}

/** Pages that are dropped together. */
class PageGroup implements Reserver {
  reserved = new ReservedRanges();
  /** The pages that were cached without a reservation. */
  readonly unreserved = new ReservedRanges();

  get reservedBytes(): number {
    return this.reserved.bytes;
  }
}

export class MappedFile {
  readonly namespace: NamespaceCache;
  /** Whether a writeback has shown that a mapping stores into the file. */
  hasStores = false;
  /** performance.now() when the last page was added. */
  filledMs = 0;
  pages = new PageGroup();
  /** The groups that are being dropped. Their space still pays for their writeback, but covers no new READ. */
  readonly dropping = new Map<PageGroup, Promise<void>>();

  constructor(namespace: NamespaceCache) {
    this.namespace = namespace;
  }
}

export class MappedSpace {
  readonly #ledger: Ledger;
  readonly #files = new Map<Inode, MappedFile>();

  constructor(ledger: Ledger) {
    this.#ledger = ledger;
  }

  /** The file's state, which lasts until release(). */
  track(namespace: NamespaceCache, inode: Inode): MappedFile {
    return this.#files.getOrInsertComputed(inode, () => new MappedFile(namespace));
  }

  find(inode: Inode): MappedFile | undefined {
    return this.#files.get(inode);
  }

  /** The reservations that can pay for a write to the file. */
  reserversOf(inode: Inode): readonly Reserver[] {
    const file = this.#files.get(inode);
    return file === undefined ? [] : [file.pages, ...file.dropping.keys()];
  }

  /** Reserves the ranges if the mount has the credit. */
  tryReserve(inode: Inode, file: MappedFile, ranges: readonly ByteRange[]): boolean {
    const { reserved } = file.pages;
    if (reserved.count >= RANGES_MAX || (!file.hasStores && reserved.bytes >= BEFORE_STORES_MAX_BYTES)) this.#drop(inode, file);
    file.filledMs = performance.now();
    return this.#ledger.tryReserve(file.namespace, file.pages, ranges);
  }

  /** Reclaims the space of all files. Returns whether any had pages. A writeback must not wait for this, which waits for writebacks. */
  async reclaim(): Promise<boolean> {
    for (const [inode, file] of this.#files) this.#drop(inode, file);
    return (await Promise.all(this.#files.values().flatMap(({ dropping }) => dropping.values()))).length > 0;
  }

  /** Starts to reclaim the space of idle files. */
  reclaimIdle(): void {
    const dueMs = performance.now() - IDLE_MS;
    for (const [inode, file] of this.#files)
      if (file.filledMs <= dueMs && file.pages.reservedBytes >= IDLE_KEPT_BYTES) this.#drop(inode, file);
  }

  #drop({ ino }: Inode, file: MappedFile): void {
    const { namespace, pages } = file;
    const ranges = [...pages.reserved.ranges, ...pages.unreserved.ranges];
    if (ranges.length === 0) return;
    file.pages = new PageGroup();
    const drop = async (): Promise<void> => {
      for (const [start, end] of ranges)
        for (let at = start; at < end; at += DROP_BYTES)
          await namespace.kernel?.invalidateRange(ino, at, Math.min(at + DROP_BYTES, end)).catch(discard);
      file.dropping.delete(pages);
      this.#ledger.release(namespace, pages);
    };
    file.dropping.set(pages, drop());
  }

  /** Call it when no descriptor with O_RDWR is left. The kernel has written all stores back by then. */
  release(inode: Inode): void {
    const file = this.#files.get(inode);
    if (file === undefined) return;
    this.#files.delete(inode);
    this.#ledger.release(file.namespace, file.pages);
  }
}
