/**
 * The plaintext of small files' region records, several to a cached cell of L1. They come from prefetching.
 *
 * A cell counts as unread until all its records are used, even after L1 has evicted it. So prefetching stops when its data is not used or
 * does not stay (../prefetch/budget.ts). A used cell stays for the next epoch, until a new one needs its space.
 */

import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import { QueueSet } from "#common/queue-map.ts";
import type { RecordCell, RegionPlace, StampedCell } from "../inodes/region-place.ts";
import { WHOLE_FILE_AT, wholeFileGeneration } from "../records/composition.ts";
import { type InodeAttributes, regionFits } from "../records/inode-record.ts";
import type { BlockFetcher } from "./fetch.ts";

/** The fraction of L1 for records. The rest is for chunks and dirty data. */
const ARENA_PART = 1 / 2;

/** The required part of Inode. */
interface File {
  readonly stored: InodeAttributes;
  readonly regionPlace: RegionPlace | null;
  placeRegion(place: RegionPlace | null): void;
}

export class RegionCache {
  readonly #fetcher: BlockFetcher;
  readonly #cellsMax: number;
  /** Cells with unread records, and those without. The oldest first. */
  readonly #unread = new QueueSet<RecordCell>();
  readonly #used = new QueueSet<RecordCell>();
  /** The cell that new records are appended to. */
  #open: RecordCell | null = null;
  #keyCount = 0;

  constructor(fetcher: BlockFetcher) {
    this.#fetcher = fetcher;
    this.#cellsMax = Math.floor(fetcher.arena.cellCount * ARENA_PART);
  }

  /** The size of the cells with unread records. */
  get unreadBytes(): number {
    return this.#unread.size * BLOCK_BYTES;
  }

  /** The file's record is cached, or was evicted unread and still counts against the budget. */
  has({ regionPlace: place, stored }: File): boolean {
    if (place?.generation !== stored.generation) return false;
    return (place.isUnread && this.#unread.has(place.shared)) || this.#isCached(place);
  }

  #isCached({ cell, stamp }: StampedCell): boolean {
    return this.#fetcher.arena.caches(cell, stamp);
  }

  /** Keeps region 0 of a file, unless it is too large or L1 has no cell to spare. */
  add(file: File, plaintext: Uint8Array): void {
    if (plaintext.length > BLOCK_BYTES) return;
    const { arena } = this.#fetcher;
    if (file.regionPlace !== null) this.#markRead(file.regionPlace);
    let shared = this.#open;
    if (shared === null || shared.usedBytes + plaintext.length > BLOCK_BYTES || !this.#isCached(shared)) shared = this.#newCell();
    if (shared === null) return;
    const { cell, stamp, usedBytes: start } = shared;
    arena.touch(cell);
    arena.bytes(cell).set(plaintext, start);
    shared.usedBytes += plaintext.length;
    if (shared.unreadCount++ === 0) {
      this.#used.delete(shared);
      this.#unread.add(shared);
    }
    const { stored } = file;
    const written = wholeFileGeneration(plaintext, stored.size);
    const isWholeFile = written !== null && regionFits(stored, 0, written);
    file.placeRegion({ shared, cell, stamp, start, end: shared.usedBytes, generation: stored.generation, isWholeFile, isUnread: true });
  }

  /** A copy of the file's record. null: there is none for its present content. */
  copy(file: File): Uint8Array | null {
    const place = file.regionPlace;
    if (place === null || !this.#isUsable(file, place)) return null;
    const { arena } = this.#fetcher;
    arena.touch(place.cell);
    const plaintext = arena.bytes(place.cell).slice(place.start, place.end);
    this.#markRead(place);
    return plaintext;
  }

  /** The stored content of a file that lies wholly in its record, and the cell that the caller must unpin. */
  pinWholeFile(file: File): { bytes: Uint8Array; cell: number } | null {
    const place = file.regionPlace;
    if (place?.isWholeFile !== true || !this.#isUsable(file, place)) return null;
    const { arena } = this.#fetcher;
    const { cell, start, end } = place;
    arena.pin(cell);
    this.#markRead(place);
    return { bytes: new Uint8Array(arena.memory, cell * BLOCK_BYTES + start + WHOLE_FILE_AT, end - start - WHOLE_FILE_AT), cell };
  }

  /** Forgets a record that is outdated or evicted. */
  #isUsable(file: File, place: RegionPlace): boolean {
    const isCached = this.#isCached(place);
    if (isCached && place.generation === file.stored.generation) return true;
    file.placeRegion(null);
    if (isCached) this.#markRead(place);
    return false;
  }

  #markRead(place: RegionPlace): void {
    if (!place.isUnread) return;
    place.isUnread = false;
    const { shared } = place;
    if (--shared.unreadCount > 0 || !this.#unread.delete(shared)) return;
    if (this.#fetcher.caches) this.#used.add(shared);
    else this.#drop(shared);
  }

  /** Evicts the oldest cell with unread records, if any. */
  dropOldestUnread(): void {
    const { oldest } = this.#unread;
    if (oldest !== undefined) this.#drop(oldest);
  }

  #newCell(): RecordCell | null {
    const { oldest } = this.#used;
    if (oldest !== undefined && this.#unread.size + this.#used.size >= this.#cellsMax) this.#drop(oldest);
    // Shorter than the key of any chunk.
    const cell = this.#fetcher.addSpareCell(`records ${this.#keyCount++}`);
    if (cell === null) return null;
    this.#open = { cell, stamp: this.#fetcher.arena.stampOf(cell), usedBytes: 0, unreadCount: 0 };
    return this.#open;
  }

  #drop(shared: RecordCell): void {
    this.#unread.delete(shared);
    this.#used.delete(shared);
    if (this.#open === shared) this.#open = null;
    if (!this.#isCached(shared)) return;
    const { arena } = this.#fetcher;
    const { cell } = shared;
    arena.pin(cell);
    arena.forget(cell);
    arena.unpin(cell, shared.usedBytes);
  }
}
