/**
 * Replies to reads, in memory that the main thread shares with the chunk Workers. The main thread describes a reply in a slot, and
 * the first thread that claims the slot writes it to the descriptor. A Worker looks between the blocks that it decrypts, so a reply does
 * not wait for a whole chunk. It sends no message back: the main thread looks at the slot when it is awake anyway.
 *
 * A reply's body is in memory, or on the cache disk. The claiming thread reads the latter into the slot's own buffer, verifies and
 * decrypts it there, and zeroes the buffer again.
 */
import { ptr } from "bun:ffi";
import { BLOCK_BYTES, CHUNK_ID_BYTES } from "#common/protocol/limits.ts";
import { asPointer } from "#ffi/libc/libc.ts";
import { lockMemory } from "#ffi/libc/protect.ts";
import { writev } from "#ffi/libc/writev.ts";
import { BLOCK_KEY_BYTES, DISK_RANGE_MAX_BYTES, type DiskRange, readVerified, SUM_WORDS_MAX, type VerifierOf } from "./disk-range.ts";

/** Eight for each Worker of a large machine. The main thread writes any other reply. */
export const REPLY_SLOTS = 64;
export const REPLY_HEAD_BYTES = 16;
/** Twice the blocks of a MiB. */
export const REPLY_PIECES_MAX = 34;
/** The result of a reply whose blocks are unreadable or corrupt. Nothing was written. */
export const NOT_WRITTEN = 0;

/** A slot, in 32-bit words: its state, the descriptor, the number of vectors, the result of writev(2), the head, the DiskBlocks, and the vectors. */
const AT_STATE = 0;
const AT_FD = 1;
const AT_COUNT = 2;
const AT_RESULT = 3;
const AT_HEAD = 4;
const AT_POSITION = AT_HEAD + REPLY_HEAD_BYTES / 4;
const AT_DISK_FD = AT_POSITION + 2;
/** 0: the body is in memory. */
const AT_DISK_BYTES = AT_DISK_FD + 1;
const AT_PADDED_BYTES = AT_DISK_BYTES + 1;
const AT_FIRST_BLOCK = AT_PADDED_BYTES + 1;
const AT_HAS_KEY = AT_FIRST_BLOCK + 1;
const AT_KEY = AT_HAS_KEY + 1;
const AT_ID = AT_KEY + BLOCK_KEY_BYTES / 4;
const AT_SUM_COUNT = AT_ID + CHUNK_ID_BYTES / 4;
const AT_SUMS = AT_SUM_COUNT + 1;
/** It must be even, to align the vectors. */
const AT_VECTORS = AT_SUMS + (DISK_RANGE_MAX_BYTES / BLOCK_BYTES) * SUM_WORDS_MAX;
/** struct iovec: address and length, of 64 bits each. */
const VECTOR_WORDS = 4;
const SLOT_WORDS = AT_VECTORS + (1 + REPLY_PIECES_MAX) * VECTOR_WORDS;
/** After the slots: the number of queued ones. */
const AT_QUEUED = REPLY_SLOTS * SLOT_WORDS;
/** Before the slots, where they are aligned. A buffer becomes resident only as far as it is used. */
const BUFFERS_BYTES = REPLY_SLOTS * DISK_RANGE_MAX_BYTES;
const TWO_TO_32 = 2 ** 32;

const DONE = 0;
const QUEUED = 1;
const READING = 2;
const WRITING = 3;

/** The chunk Workers, as the request loop sees them. */
export interface ReplyWorkers {
  readonly replySlots: ReplySlots;
  /** Makes a Worker look at the slots. Returns false if none is free to do so soon. */
  wakeForReply(): boolean;
  /** The Workers take small transfers too, whenever `hasBacklog` says that other requests wait for the main thread. */
  relieveWhile(hasBacklog: () => boolean): void;
}

export class ReplySlots {
  readonly memory: SharedArrayBuffer;
  readonly #words: Int32Array;
  readonly #unsigned: Uint32Array;
  readonly #bytes: Uint8Array;
  readonly #verifierOf: VerifierOf;
  readonly #address: number;
  /** Where this thread's next search starts, so that slots are served in the order of their use. */
  #next = 0;

  constructor(verifierOf: VerifierOf, memory = new SharedArrayBuffer(BUFFERS_BYTES + (AT_QUEUED + 1) * 4)) {
    this.memory = memory;
    this.#words = new Int32Array(memory, BUFFERS_BYTES);
    this.#unsigned = new Uint32Array(memory, BUFFERS_BYTES);
    this.#bytes = new Uint8Array(memory, BUFFERS_BYTES);
    this.#verifierOf = verifierOf;
    this.#address = ptr(this.#words);
    // A queued reply has a copy of its pool's key.
    lockMemory(this.#bytes);
  }

  /**
   * Queues a reply in a slot that is done. The pieces must neither move nor change, and `fd` must stay open, until it is done again.
   * @param head REPLY_HEAD_BYTES, which are copied @param pieces at most REPLY_PIECES_MAX, none empty
   */
  queue(slot: number, fd: number, head: Int32Array, pieces: readonly Uint8Array[]): void {
    const at = slot * SLOT_WORDS;
    this.#words[at + AT_DISK_BYTES] = 0;
    let vector = at + AT_VECTORS;
    for (const piece of pieces) {
      vector += VECTOR_WORDS;
      this.#putVector(vector, ptr(piece), piece.length);
    }
    this.#publish(at, fd, head, pieces.length);
  }

  /** Like queue, for a body on the disk. */
  queueFromDisk(slot: number, fd: number, head: Int32Array, range: DiskRange): void {
    const words = this.#unsigned;
    const at = slot * SLOT_WORDS;
    words[at + AT_POSITION] = range.position % TWO_TO_32;
    words[at + AT_POSITION + 1] = range.position / TWO_TO_32;
    words[at + AT_DISK_FD] = range.fd;
    words[at + AT_DISK_BYTES] = range.bytes;
    words[at + AT_PADDED_BYTES] = range.paddedBytes;
    words[at + AT_FIRST_BLOCK] = range.firstBlock;
    words[at + AT_HAS_KEY] = Number(range.key !== undefined);
    if (range.key !== undefined) this.#bytes.set(range.key, 4 * (at + AT_KEY));
    this.#bytes.set(range.id, 4 * (at + AT_ID));
    words[at + AT_SUM_COUNT] = range.sums.length;
    words.set(range.sums, at + AT_SUMS);
    const buffer = this.#address - BUFFERS_BYTES + slot * DISK_RANGE_MAX_BYTES;
    this.#putVector(at + AT_VECTORS + VECTOR_WORDS, buffer + range.start, range.length);
    this.#publish(at, fd, head, 1);
  }

  #publish(at: number, fd: number, head: Int32Array, pieceCount: number): void {
    const words = this.#words;
    words[at + AT_FD] = fd;
    words[at + AT_COUNT] = 1 + pieceCount;
    words.set(head, at + AT_HEAD);
    this.#putVector(at + AT_VECTORS, this.#address + 4 * (at + AT_HEAD), REPLY_HEAD_BYTES);
    Atomics.add(words, AT_QUEUED, 1);
    Atomics.store(words, at + AT_STATE, QUEUED);
  }

  #putVector(at: number, address: number, length: number): void {
    this.#words[at] = address % TWO_TO_32;
    this.#words[at + 1] = address / TWO_TO_32;
    this.#words[at + 2] = length;
  }

  /** Writes all queued replies. */
  readonly writeQueued = (): void => {
    for (let looked = 0; looked < REPLY_SLOTS && Atomics.load(this.#words, AT_QUEUED) > 0; looked++) {
      if (this.write(this.#next)) looked = 0;
      this.#next = (this.#next + 1) % REPLY_SLOTS;
    }
  };

  /** Writes a slot's reply, or starts to read it from the disk. Returns false if another thread has claimed it. */
  write(slot: number): boolean {
    const words = this.#words;
    const at = slot * SLOT_WORDS;
    if (Atomics.compareExchange(words, at + AT_STATE, QUEUED, READING) !== QUEUED) return false;
    Atomics.sub(words, AT_QUEUED, 1);
    if (words[at + AT_DISK_BYTES] === 0) this.#end(at, this.#writeClaimed(slot));
    else this.#writeFromDisk(slot);
    return true;
  }

  #writeFromDisk(slot: number): void {
    const at = slot * SLOT_WORDS;
    const word = (field: number): number => this.#unsigned[at + field] as number;
    const blocks = {
      fd: word(AT_DISK_FD),
      position: word(AT_POSITION) + word(AT_POSITION + 1) * TWO_TO_32,
      bytes: word(AT_DISK_BYTES),
      paddedBytes: word(AT_PADDED_BYTES),
      key: word(AT_HAS_KEY) === 0 ? undefined : this.#bytes.subarray(4 * (at + AT_KEY), 4 * (at + AT_ID)),
      id: this.#bytes.subarray(4 * (at + AT_ID), 4 * (at + AT_SUM_COUNT)),
      firstBlock: word(AT_FIRST_BLOCK),
      sums: this.#unsigned.subarray(at + AT_SUMS, at + AT_SUMS + word(AT_SUM_COUNT)),
    };
    const buffer = new Uint8Array(this.memory, slot * DISK_RANGE_MAX_BYTES, blocks.paddedBytes);
    readVerified(blocks, this.#verifierOf, buffer, (isIntact) => {
      const result = isIntact ? this.#writeClaimed(slot) : NOT_WRITTEN;
      // No later wipe would reach these copies.
      blocks.key?.fill(0);
      buffer.fill(0);
      this.#end(at, result);
    });
  }

  #writeClaimed(slot: number): number {
    Atomics.store(this.#words, slot * SLOT_WORDS + AT_STATE, WRITING);
    return this.writeAgain(slot);
  }

  #end(at: number, result: number): void {
    this.#words[at + AT_RESULT] = result;
    Atomics.store(this.#words, at + AT_STATE, DONE);
  }

  /** Whether the slot's application certainly still waits. Once the write has begun, it may have sent its next request. */
  isAwaited(slot: number): boolean {
    const state = Atomics.load(this.#words, slot * SLOT_WORDS + AT_STATE);
    return state === QUEUED || state === READING;
  }

  /** Writes a reply from memory without claiming its slot, in case the claiming thread has died. Returns the bytes written, or -errno. */
  writeAgain(slot: number): number {
    const at = slot * SLOT_WORDS;
    const vectors = asPointer(this.#address + 4 * (at + AT_VECTORS));
    return writev(this.#words[at + AT_FD] as number, vectors, this.#words[at + AT_COUNT] as number);
  }

  /** The bytes written, -errno or NOT_WRITTEN. null: the slot is not done. */
  resultOf(slot: number): number | null {
    const at = slot * SLOT_WORDS;
    return Atomics.load(this.#words, at + AT_STATE) === DONE ? (this.#words[at + AT_RESULT] as number) : null;
  }
}
