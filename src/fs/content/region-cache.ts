/**
 * The plaintext of small files' region records, packed into cached cells of L1. They come from prefetching or from a staged dataset.
 *
 * A pack counts against the prefetch budget until all its records are used, even after L1 has evicted it. So prefetching stops when its
 * data is not used or does not stay. Misses then retire the oldest packs slowly, which lets a later workload prefetch again. A used pack
 * stays for the next epoch, until a new one needs its space.
 */
import { BLOCK_BYTES } from "../../protocol/limits.ts";
import { WHOLE_FILE_AT, wholeFileGeneration } from "../records/composition.ts";
import { type InodeAttributes, regionFits } from "../records/inode-record.ts";
import type { ContentStore } from "./content-store.ts";

/** The fraction of L1 for records. The rest is for chunks and dirty data. */
const ARENA_PART = 1 / 2;
/** With the budget used up, prefetching adds at most this fraction to the bytes that reads fetch. */
const RETIRED_PART = 1 / 16;

interface Pack {
  /** Its key in L1, shorter than any chunk's. */
  readonly key: string;
  usedBytes: number;
  unreadCount: number;
}

/** Where a file's record is. */
export interface RegionPlace {
  readonly pack: Pack;
  readonly start: number;
  readonly end: number;
  /** Of the file's content when the record was fetched. */
  readonly generation: number;
  /** The record is the file's whole content, and matches its attributes. */
  readonly isWholeFile: boolean;
  isUnread: boolean;
}

/** The required part of Inode. */
interface File {
  readonly stored: InodeAttributes;
  regionPlace: RegionPlace | null;
}

export class RegionCache {
  readonly #store: ContentStore;
  readonly #packsMax: number;
  /** Packs with unread records, and those without. The oldest first. */
  readonly #unread = new Set<Pack>();
  readonly #used = new Set<Pack>();
  /** The pack that new records are appended to. */
  #open: Pack | null = null;
  #packCount = 0;
  #retirableBytes = 0;

  constructor(store: ContentStore) {
    this.#store = store;
    this.#packsMax = Math.floor(store.arena.cellCount * ARENA_PART);
  }

  /** Bytes that may still be prefetched. */
  get spareBytes(): number {
    return (this.#packsMax - this.#unread.size) * BLOCK_BYTES;
  }

  /** The file's record is cached, or was evicted unread and still counts against the budget. */
  has({ regionPlace: place, stored }: File): boolean {
    if (place?.generation !== stored.generation) return false;
    return (place.isUnread && this.#unread.has(place.pack)) || this.#store.arena.has(place.pack.key, 0);
  }

  /** Keeps region 0 of a file, unless it is too large or L1 has no cell to spare. */
  add(file: File, plaintext: Uint8Array): void {
    if (plaintext.length > BLOCK_BYTES) return;
    const { arena } = this.#store;
    if (file.regionPlace !== null) this.#markRead(file.regionPlace);
    let pack = this.#open;
    if (pack === null || pack.usedBytes + plaintext.length > BLOCK_BYTES || !arena.has(pack.key, 0)) pack = this.#newPack();
    if (pack === null) return;
    const start = pack.usedBytes;
    arena.bytes(arena.find(pack.key, 0)).set(plaintext, start);
    pack.usedBytes += plaintext.length;
    if (pack.unreadCount++ === 0) {
      this.#used.delete(pack);
      this.#unread.add(pack);
    }
    const { stored } = file;
    const written = wholeFileGeneration(plaintext, stored.size);
    const isWholeFile = written !== null && regionFits(stored, 0, written);
    file.regionPlace = { pack, start, end: pack.usedBytes, generation: stored.generation, isWholeFile, isUnread: true };
  }

  /** A copy of the file's record. null: there is none for its present content. */
  copy(file: File): Uint8Array | null {
    const place = file.regionPlace;
    const cell = place === null ? -1 : this.#cellOf(file, place);
    if (place === null || cell < 0) return null;
    const plaintext = this.#store.arena.bytes(cell).slice(place.start, place.end);
    this.#markRead(place);
    return plaintext;
  }

  /** The stored content of a file that lies wholly in its record, and the cell that the caller must unpin. */
  pinWholeFile(file: File): { bytes: Uint8Array; cell: number } | null {
    const place = file.regionPlace;
    const cell = place?.isWholeFile === true ? this.#cellOf(file, place) : -1;
    if (place === null || cell < 0) return null;
    const { arena } = this.#store;
    arena.pin(cell);
    this.#markRead(place);
    return { bytes: arena.bytes(cell).subarray(place.start + WHOLE_FILE_AT, place.end), cell };
  }

  /** -1: the record is outdated or evicted. */
  #cellOf(file: File, place: RegionPlace): number {
    const cell = this.#store.arena.find(place.pack.key, 0);
    if (cell >= 0 && place.generation === file.stored.generation) return cell;
    file.regionPlace = null;
    if (cell >= 0) this.#markRead(place);
    return -1;
  }

  #markRead(place: RegionPlace): void {
    if (!place.isUnread) return;
    place.isUnread = false;
    const { pack } = place;
    if (--pack.unreadCount > 0 || !this.#unread.delete(pack)) return;
    if (this.#store.caches) this.#used.add(pack);
    else this.#drop(pack);
  }

  /** Records that a read has had to fetch a record of this size, and that the budget allowed no prefetch with it. */
  missed(bytes: number): void {
    this.#retirableBytes += bytes * RETIRED_PART;
    const [oldest] = this.#unread;
    if (oldest === undefined || this.#retirableBytes < BLOCK_BYTES) return;
    this.#retirableBytes -= BLOCK_BYTES;
    this.#drop(oldest);
  }

  #newPack(): Pack | null {
    const [oldest] = this.#used;
    if (oldest !== undefined && this.#unread.size + this.#used.size >= this.#packsMax) this.#drop(oldest);
    const key = `pack ${this.#packCount++}`;
    if (!this.#store.addAhead(key)) return null;
    this.#open = { key, usedBytes: 0, unreadCount: 0 };
    return this.#open;
  }

  #drop(pack: Pack): void {
    this.#unread.delete(pack);
    this.#used.delete(pack);
    if (this.#open === pack) this.#open = null;
    const { arena } = this.#store;
    const cell = arena.find(pack.key, 0);
    if (cell < 0) return;
    arena.pin(cell);
    arena.forget(cell);
    arena.unpin(cell, pack.usedBytes);
  }
}
