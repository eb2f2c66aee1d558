/**
 * The in-memory index of one pool, designed for ten million chunks. For each chunk it holds the id, the cached 64 KiB blocks with their
 * sums (block-protection.ts), the location, the pinned flag and a hold count. It does no I/O.
 *
 * A chunk is identified by its slot, a small integer that is stable until the chunk is removed. A lookup touches one word of a hash table
 * (id-table.ts) and one cache line (slot-records.ts). Growth never moves existing records, so no call takes long.
 */
import { blockBytes, blockCount } from "#client/crypto/chunk-seal.ts";
import { BLOCK_BYTES, CHUNK_ID_BYTES, CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { BlockSums } from "./block-sums.ts";
import { ID_WORDS, IdTable } from "./id-table.ts";
import { NO_PACK, PackMembers } from "./pack-members.ts";
import { SlotRecords } from "./slot-records.ts";

/** Notified after each change of the index, but before a removal. */
export interface ChunkIndexObserver {
  onAdd(slot: number): void;
  onRemove(slot: number): void;
  /** A chunk's stored bytes changed by so much. */
  onStored(slot: number, deltaBytes: number): void;
  onPinned(slot: number, pinned: boolean): void;
}

/** Words of a record, behind the id. */
const META = ID_WORDS;
/** The sums if they are one word. Otherwise the handle of a run [present 0..31, present 32..63 if there are so many, the sums]. */
const SUMS = 9;
const HOLDS = 10;
const NEXT = 11;
const PREVIOUS = 12;
const MARK = 13;
const PACK = 14;
const PACK_OFFSET = 15;

/** META: the chunk's bytes (23 bits) and flags. */
const BYTES_MASK = 2 ** 23 - 1;
const PINNED = 1 << 23;
/** The block of a chunk without a run is cached. */
const PRESENT = 1 << 24;
const LIVE = 1 << 25;
/** The flag of a chunk that is removed, but still held. */
const DOOMED = 1 << 26;
const NONE = -1;

export class ChunkIndex {
  /** The length of one block's sum. */
  readonly sumWords: number;
  readonly #records = new SlotRecords();
  readonly #table = new IdTable(this.#records);
  readonly #sums = new BlockSums();
  readonly #packs = new PackMembers();
  readonly #idBytes = new Uint8Array(CHUNK_ID_BYTES);
  readonly #idWords = new Int32Array(this.#idBytes.buffer);
  #observer: ChunkIndexObserver | null = null;
  #size = 0;
  #storedTotal = 0;
  #pinnedTotal = 0;

  constructor(sumWords = 1) {
    this.sumWords = sumWords;
  }

  /** The number of chunks. */
  get size(): number {
    return this.#size;
  }

  /** Bytes of all cached blocks. */
  get totalBytes(): number {
    return this.#storedTotal;
  }

  /** Bytes of the blocks of pinned chunks. */
  get pinnedBytes(): number {
    return this.#pinnedTotal;
  }

  /** Memory that the index takes, in bytes. */
  get memoryBytes(): number {
    return this.#records.memoryBytes + this.#table.memoryBytes + this.#sums.memoryBytes;
  }

  /** The chunk's slot, or -1. */
  find(id: Uint8Array): number {
    this.#loadId(id);
    return this.#table.find(this.#idWords);
  }

  /** Adds a chunk of `bytes` bytes, with no blocks cached, and returns its slot. Throws Error if it is already in the index. */
  add(id: Uint8Array, bytes: number): number {
    if (!Number.isInteger(bytes) || bytes < 1 || bytes > CHUNK_MAX_BYTES)
      throw new RangeError(`bytes: expected 1 to ${CHUNK_MAX_BYTES}, got ${bytes}`);
    if (this.find(id) !== NONE) throw new Error("the chunk is already in the index");
    const slot = this.#records.take();
    const page = this.#records.page(slot);
    const at = this.#records.at(slot);
    page.set(this.#idWords, at);
    this.#table.add(slot);
    page[at + META] = bytes | LIVE;
    const blocks = blockCount(bytes);
    page[at + SUMS] = this.#fitsRecord(blocks) ? 0 : this.#sums.take(presenceWords(blocks) + blocks * this.sumWords);
    page.fill(0, at + HOLDS, at + PACK_OFFSET + 1);
    this.#size++;
    this.#observer?.onAdd(slot);
    return slot;
  }

  /** Removes a chunk from lookups. Its slot stays readable until the last holder releases it. */
  remove(slot: number): void {
    const { page, at } = this.#record(slot);
    if (((page[at + META] as number) & DOOMED) !== 0) throw new Error(`slot ${slot} was already removed`);
    this.#observer?.onRemove(slot);
    const stored = this.storedBytes(slot);
    this.#storedTotal -= stored;
    if (this.pinned(slot)) this.#pinnedTotal -= stored;
    this.#table.remove(slot);
    if (this.pack(slot) !== NO_PACK) this.#packs.remove(this.pack(slot), slot);
    this.#size--;
    if (page[at + HOLDS] === 0) this.#free(slot);
    else page[at + META] = (page[at + META] as number) | DOOMED;
  }

  /** A copy of the chunk's id. */
  id(slot: number): Uint8Array {
    const { page, at } = this.#record(slot);
    return new Uint8Array(page.buffer, page.byteOffset + at * 4, CHUNK_ID_BYTES).slice();
  }

  /** Bytes of the whole chunk. */
  bytes(slot: number): number {
    return this.#meta(slot) & BYTES_MASK;
  }

  /** Blocks of the whole chunk, 1 to 64. */
  blockCount(slot: number): number {
    return blockCount(this.bytes(slot));
  }

  /** The number of the pack that contains the chunk, or NO_PACK. */
  pack(slot: number): number {
    const { page, at } = this.#record(slot);
    return page[at + PACK] as number;
  }

  /** The chunk's position in its file. */
  offset(slot: number): number {
    const { page, at } = this.#record(slot);
    return page[at + PACK_OFFSET] as number;
  }

  /** Places a new chunk in a pack. */
  setPack(slot: number, pack: number, offset: number): void {
    const { page, at } = this.#record(slot);
    page[at + PACK] = pack;
    page[at + PACK_OFFSET] = offset;
    this.#packs.add(pack, slot);
  }

  /** The slots of a pack's chunks, as a copy. */
  packMembers(pack: number): readonly number[] {
    return this.#packs.of(pack);
  }

  newPackNumber(): number {
    return this.#packs.newNumber();
  }

  /** Whether all of blocks [first, first + count) are cached. */
  hasBlocks(slot: number, first: number, count: number): boolean {
    const blocks = this.blockCount(slot);
    if (first < 0 || count < 1 || first + count > blocks)
      throw new RangeError(`blocks ${first}+${count}: expected a range within ${blocks} blocks`);
    for (let block = first; block < first + count; block++) if (!this.#hasBlock(slot, block)) return false;
    return true;
  }

  /** Records cached blocks from `first` on, with the sum of each. */
  setBlocks(slot: number, first: number, sums: ArrayLike<number>): void {
    const end = first + sums.length / this.sumWords;
    if (end === first) return;
    this.#checkBlock(slot, first);
    this.#checkBlock(slot, end - 1);
    const { page, at } = this.#record(slot);
    const bytes = (page[at + META] as number) & BYTES_MASK;
    const blocks = blockCount(bytes);
    const before = this.storedBytes(slot);
    if (this.#fitsRecord(blocks)) {
      page[at + META] = (page[at + META] as number) | PRESENT;
      page[at + SUMS] = sums[0] as number;
    } else {
      const handle = page[at + SUMS] as number;
      const words = this.#sums.words(handle);
      const run = this.#sums.at(handle);
      words.set(sums, run + presenceWords(blocks) + first * this.sumWords);
      for (let block = first; block < end; block++) {
        words[run + (block >>> 5)] = (words[run + (block >>> 5)] as number) | (1 << (block & 31));
      }
    }
    const added = this.storedBytes(slot) - before;
    if (added > 0) this.#stored(slot, added);
  }

  /** The sums of cached blocks, as unsigned words. */
  sums(slot: number, first: number, count: number): number[] {
    if (!this.hasBlocks(slot, first, count)) throw new Error(`blocks ${first}+${count} of slot ${slot} are not cached`);
    const { page, at } = this.#record(slot);
    const handle = page[at + SUMS] as number;
    const blocks = this.blockCount(slot);
    if (this.#fitsRecord(blocks)) return [handle >>> 0];
    const words = this.#sums.words(handle);
    const start = this.#sums.at(handle) + presenceWords(blocks) + first * this.sumWords;
    const sums: number[] = [];
    for (let i = 0; i < count * this.sumWords; i++) sums.push((words[start + i] as number) >>> 0);
    return sums;
  }

  /** Whether every block is cached. */
  isComplete(slot: number): boolean {
    return this.storedBlocks(slot) === this.blockCount(slot);
  }

  /** The number of cached blocks. */
  storedBlocks(slot: number): number {
    const { page, at } = this.#record(slot);
    const meta = page[at + META] as number;
    const blocks = blockCount(meta & BYTES_MASK);
    if (this.#fitsRecord(blocks)) return (meta & PRESENT) === 0 ? 0 : 1;
    const handle = page[at + SUMS] as number;
    const words = this.#sums.words(handle);
    const run = this.#sums.at(handle);
    return popCount(words[run] as number) + (blocks > 32 ? popCount(words[run + 1] as number) : 0);
  }

  /** Bytes of the cached blocks. */
  storedBytes(slot: number): number {
    const stored = this.storedBlocks(slot);
    if (stored === 0) return 0;
    const bytes = this.bytes(slot);
    const last = blockCount(bytes) - 1;
    return this.#hasBlock(slot, last) ? (stored - 1) * BLOCK_BYTES + blockBytes(bytes, last) : stored * BLOCK_BYTES;
  }

  /** Pinned chunks are never evicted. */
  pinned(slot: number): boolean {
    return (this.#meta(slot) & PINNED) !== 0;
  }

  setPinned(slot: number, pinned: boolean): void {
    const { page, at } = this.#record(slot);
    const meta = page[at + META] as number;
    if (((meta & PINNED) !== 0) === pinned) return;
    page[at + META] = pinned ? meta | PINNED : meta & ~PINNED;
    if ((meta & DOOMED) !== 0) return;
    this.#pinnedTotal += pinned ? this.storedBytes(slot) : -this.storedBytes(slot);
    this.#observer?.onPinned(slot, pinned);
  }

  /** Protects the chunk from eviction, and its slot from reuse, until the matching release(). */
  hold(slot: number): void {
    const { page, at } = this.#record(slot);
    page[at + HOLDS] = (page[at + HOLDS] as number) + 1;
  }

  release(slot: number): void {
    const { page, at } = this.#record(slot);
    const holds = page[at + HOLDS] as number;
    if (holds === 0) throw new Error(`slot ${slot} is not held`);
    page[at + HOLDS] = holds - 1;
    if (holds === 1 && ((page[at + META] as number) & DOOMED) !== 0) this.#free(slot);
  }

  isHeld(slot: number): boolean {
    return this.#record(slot).page[this.#records.at(slot) + HOLDS] !== 0;
  }

  /** Whether the chunk was removed while held. Its bytes on disk may be gone. */
  isRemoved(slot: number): boolean {
    return (this.#meta(slot) & DOOMED) !== 0;
  }

  /** The slots of all chunks. Chunks added or removed during the iteration may or may not appear. */
  *entries(): Generator<number> {
    for (let slot = 0; slot < this.#records.limit; slot++) {
      const meta = this.#records.page(slot)[this.#records.at(slot) + META] as number;
      if ((meta & (LIVE | DOOMED)) === LIVE) yield slot;
    }
  }

  /** Sets the index's only observer. */
  observe(observer: ChunkIndexObserver): void {
    if (this.#observer !== null) throw new Error("the index already has an observer");
    this.#observer = observer;
  }

  // For the observer (eviction order): a list that runs through the records, and a word that is 0 after `add`.

  next(slot: number): number {
    return this.#records.page(slot)[this.#records.at(slot) + NEXT] as number;
  }

  previous(slot: number): number {
    return this.#records.page(slot)[this.#records.at(slot) + PREVIOUS] as number;
  }

  setNext(slot: number, next: number): void {
    this.#records.page(slot)[this.#records.at(slot) + NEXT] = next;
  }

  setPrevious(slot: number, previous: number): void {
    this.#records.page(slot)[this.#records.at(slot) + PREVIOUS] = previous;
  }

  mark(slot: number): number {
    return this.#records.page(slot)[this.#records.at(slot) + MARK] as number;
  }

  setMark(slot: number, mark: number): void {
    this.#records.page(slot)[this.#records.at(slot) + MARK] = mark;
  }

  /** Whether the sums of so many blocks need no run. */
  #fitsRecord(blocks: number): boolean {
    return blocks * this.sumWords === 1;
  }

  #loadId(id: Uint8Array): void {
    if (id.length !== CHUNK_ID_BYTES) throw new RangeError(`id: expected ${CHUNK_ID_BYTES} bytes, got ${id.length}`);
    this.#idBytes.set(id);
  }

  #record(slot: number): { page: Int32Array; at: number } {
    const page = this.#records.page(slot);
    const at = this.#records.at(slot);
    if (((page[at + META] as number) & LIVE) === 0) throw new Error(`slot ${slot} is free`);
    return { page, at };
  }

  #meta(slot: number): number {
    const { page, at } = this.#record(slot);
    return page[at + META] as number;
  }

  #free(slot: number): void {
    const { page, at } = this.#record(slot);
    if (!this.#fitsRecord(this.blockCount(slot))) this.#sums.give(page[at + SUMS] as number);
    page[at + META] = 0;
    this.#records.give(slot);
  }

  #checkBlock(slot: number, block: number): void {
    const blocks = this.blockCount(slot);
    if (!(block >= 0 && block < blocks)) throw new RangeError(`block: expected 0 to ${blocks - 1}, got ${block}`);
  }

  #hasBlock(slot: number, block: number): boolean {
    const { page, at } = this.#record(slot);
    const meta = page[at + META] as number;
    if (this.#fitsRecord(blockCount(meta & BYTES_MASK))) return (meta & PRESENT) !== 0;
    const handle = page[at + SUMS] as number;
    return (((this.#sums.words(handle)[this.#sums.at(handle) + (block >>> 5)] as number) >>> (block & 31)) & 1) === 1;
  }

  #stored(slot: number, deltaBytes: number): void {
    if ((this.#meta(slot) & DOOMED) !== 0) return;
    this.#storedTotal += deltaBytes;
    if (this.pinned(slot)) this.#pinnedTotal += deltaBytes;
    this.#observer?.onStored(slot, deltaBytes);
  }
}

function presenceWords(blocks: number): number {
  return blocks > 32 ? 2 : 1;
}

function popCount(word: number): number {
  let n = word - ((word >>> 1) & 0x55555555);
  n = (n & 0x33333333) + ((n >>> 2) & 0x33333333);
  return Math.imul((n + (n >>> 4)) & 0x0f0f0f0f, 0x01010101) >>> 24;
}
