/**
 * The encoding of one applied delta. It is little-endian, and numbers of up to 53 bits are doubles:
 *
 *     0        mark:8, the namespace's id
 *     8   u32  length of the payload
 *     12  u32  CRC32 of the payload, seeded with its length
 *     16       payload: seq, previous seq, synced seq, time, delta id, resolvedBelow (f64 each), session:16,
 *              then prefixes, deletes, puts and bumps, each list preceded by its length (u32)
 *
 * Clients know the mark, so a value can look like an entry. Never search for entries: read them from the start of an append.
 *
 * An entry records effects only: it omits the checks, and includes the clock reading. The sizes of chunks may follow it: entry-sizes.ts.
 */
import { CHUNK_ID_BYTES, SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import type { Delta, Put } from "#common/protocol/messages.ts";
import type { SizeChanges } from "../engine.ts";
import { readSizes, sizesBytes, sizesEnd, writeSizes } from "./entry-sizes.ts";
import { FRAME_HEADER_BYTES, writeFrameHeader } from "./journal-frame.ts";

export const MARK_BYTES = 8;
const HEADER_BYTES = MARK_BYTES + 8;
const NUMBER_BYTES = 8;
/** Header, six numbers, session, four list lengths. */
const FIXED_BYTES = HEADER_BYTES + 6 * NUMBER_BYTES + SESSION_ID_BYTES + 4 * 4;
const BUMP_BYTES = 5 * NUMBER_BYTES;
/** A put's bytes in addition to key, chunks and value: key length, link, number of chunks, value length. */
const PUT_FIXED_BYTES = 1 + NUMBER_BYTES + 4 + 4;
/** This marker stands in place of the number of chunks, for a put that appends. */
const APPEND = 0xffffffff;
const BUFFER_MIN_BYTES = 64 * 1024;

/** The parts of a delta that change the shard. */
export type DeltaEffects = Pick<Delta, "id" | "resolvedBelow" | "puts" | "deletes" | "deletePrefixes" | "bumps">;

export interface JournalEntry extends SizeChanges {
  /** The session's id, of 16 bytes. */
  readonly session: Uint8Array;
  readonly delta: DeltaEffects;
  readonly seq: number;
  /** Sequence number of the previous delta, which chains the entries. */
  readonly previousSeq: number;
  /** Deltas up to this one were known to be durable when the entry was written. */
  readonly syncedSeq: number;
  /** When the delta was applied, in milliseconds since the epoch. */
  readonly timeMs: number;
}

/** An entry that only records `syncedSeq`. No delta has the number 0, so no release replays it. */
export const RECEIPT: Omit<JournalEntry, "syncedSeq"> = {
  session: new Uint8Array(SESSION_ID_BYTES),
  delta: { id: 0, resolvedBelow: 0, puts: [], deletes: [], deletePrefixes: [], bumps: [] },
  seq: 0,
  previousSeq: 0,
  timeMs: 0,
};

/** Bytes of the delta's entry. */
export function entryBytes(delta: DeltaEffects): number {
  let bytes = FIXED_BYTES + delta.bumps.length * BUMP_BYTES;
  for (const prefix of delta.deletePrefixes) bytes += 1 + prefix.length;
  for (const key of delta.deletes) bytes += 1 + key.length;
  for (const put of delta.puts) bytes += PUT_FIXED_BYTES + put.key.length + put.chunks.length * CHUNK_ID_BYTES + put.value.length;
  return bytes;
}

/** Collects the entries of one append. */
export class EntryWriter {
  readonly #mark: Uint8Array;
  #buffer: Buffer;
  #at = FRAME_HEADER_BYTES;

  /** `mark` is MARK_BYTES long. */
  constructor(mark: Uint8Array, initialBytes = BUFFER_MIN_BYTES) {
    this.#mark = mark;
    this.#buffer = Buffer.allocUnsafeSlow(initialBytes);
  }

  /** The entries added since clear(). Valid until the next add(). */
  get bytes(): Buffer {
    return this.#buffer.subarray(FRAME_HEADER_BYTES, this.#at);
  }

  /** Like `bytes`, in the frame of a journal file. */
  framed(key: number): Buffer {
    const frame = this.#buffer.subarray(0, this.#at);
    writeFrameHeader(frame, key);
    return frame;
  }

  clear(): void {
    this.#at = FRAME_HEADER_BYTES;
  }

  add(entry: JournalEntry): void {
    const { delta } = entry;
    const length = entryBytes(delta);
    const start = this.#at;
    const end = start + length + sizesBytes(entry);
    this.#reserve(end);
    const buffer = this.#buffer;
    this.#at = start + HEADER_BYTES;
    for (const value of [entry.seq, entry.previousSeq, entry.syncedSeq, entry.timeMs, delta.id, delta.resolvedBelow]) this.#number(value);
    this.#bytes(entry.session);
    this.#u32(delta.deletePrefixes.length);
    for (const prefix of delta.deletePrefixes) this.#key(prefix);
    this.#u32(delta.deletes.length);
    for (const key of delta.deletes) this.#key(key);
    this.#u32(delta.puts.length);
    for (const put of delta.puts) {
      this.#key(put.key);
      this.#number(put.link);
      this.#u32(put.isAppend ? APPEND : put.chunks.length);
      for (const id of put.chunks) this.#bytes(id);
      this.#u32(put.value.length);
      this.#bytes(put.value);
    }
    this.#u32(delta.bumps.length);
    for (const { ino, links, entries, mtimeSec, mtimeNsec } of delta.bumps) {
      this.#number(ino);
      this.#number(links);
      this.#number(entries);
      this.#number(mtimeSec);
      this.#number(mtimeNsec);
    }
    if (this.#at !== start + length) throw new Error(`journal entry of ${this.#at - start} bytes, expected ${length}`);
    buffer.set(this.#mark, start);
    buffer.writeUInt32LE(length - HEADER_BYTES, start + MARK_BYTES);
    const crc = checksum(buffer.subarray(start + HEADER_BYTES, this.#at));
    buffer.writeUInt32LE(crc, start + MARK_BYTES + 4);
    writeSizes(buffer, this.#at, this.#mark, crc, entry);
    this.#at = end;
  }

  #reserve(length: number): void {
    if (length <= this.#buffer.length) return;
    const larger = Buffer.allocUnsafeSlow(Math.max(length, 2 * this.#buffer.length));
    larger.set(this.#buffer.subarray(0, this.#at));
    this.#buffer = larger;
  }

  #number(value: number): void {
    this.#buffer.writeDoubleLE(value, this.#at);
    this.#at += NUMBER_BYTES;
  }
  #u32(value: number): void {
    this.#buffer.writeUInt32LE(value, this.#at);
    this.#at += 4;
  }
  #bytes(value: Uint8Array): void {
    this.#buffer.set(value, this.#at);
    this.#at += value.length;
  }
  #key(key: Uint8Array): void {
    this.#buffer[this.#at++] = key.length;
    this.#bytes(key);
  }
}

function checksum(payload: Uint8Array): number {
  return Bun.hash.crc32(payload, payload.length);
}

/** The end of the entry at `at`; null if no valid entry starts there. */
function entryEnd(file: Buffer, at: number, mark: Uint8Array): number | null {
  if (at + FIXED_BYTES > file.length || file.compare(mark, 0, MARK_BYTES, at, at + MARK_BYTES) !== 0) return null;
  const end = at + HEADER_BYTES + file.readUInt32LE(at + MARK_BYTES);
  if (end > file.length || end < at + FIXED_BYTES) return null;
  return checksum(file.subarray(at + HEADER_BYTES, end)) === file.readUInt32LE(at + MARK_BYTES + 4) ? end : null;
}

export type EntryNumbers = Pick<JournalEntry, "seq" | "previousSeq" | "syncedSeq">;

/** The numbers of an entry at `at`, unverified; null if the file is too short for one. */
export function numbersAt(file: Buffer, at: number): EntryNumbers | null {
  if (at + FIXED_BYTES > file.length) return null;
  const start = at + HEADER_BYTES;
  return {
    seq: file.readDoubleLE(start),
    previousSeq: file.readDoubleLE(start + NUMBER_BYTES),
    syncedSeq: file.readDoubleLE(start + 2 * NUMBER_BYTES),
  };
}

/** An entry with only its sequence numbers decoded, because most entries in a journal are obsolete. */
export interface FoundEntry extends EntryNumbers {
  /** The offset behind the entry and its sizes. */
  readonly end: number;
  /** Byte strings share the memory of the file. */
  readonly read: () => JournalEntry;
}

/** Yields the entries that follow each other from the first byte on, up to the first invalid one. */
export function* consecutiveEntries(file: Buffer, mark: Uint8Array): Generator<FoundEntry> {
  for (let at = 0; ;) {
    const [numbers, payloadEnd] = [numbersAt(file, at), entryEnd(file, at, mark)];
    if (numbers === null || payloadEnd === null) return;
    const start = at + HEADER_BYTES;
    const end = sizesEnd(file, payloadEnd, mark, file.readUInt32LE(at + MARK_BYTES + 4));
    const read = (): JournalEntry => Object.assign(new EntryReader(file, start, payloadEnd).read(), readSizes(file, payloadEnd, end));
    yield { ...numbers, end, read };
    at = end;
  }
}

/** Decodes a payload with a valid checksum, so a malformed one was written by other software. */
class EntryReader {
  readonly #file: Buffer;
  #at: number;
  readonly #end: number;

  constructor(file: Buffer, at: number, end: number) {
    this.#file = file;
    this.#at = at;
    this.#end = end;
  }

  read(): JournalEntry {
    const [seq, previousSeq, syncedSeq, timeMs, id, resolvedBelow] = [
      this.#number(),
      this.#number(),
      this.#number(),
      this.#number(),
      this.#number(),
      this.#number(),
    ];
    const session = this.#bytes(SESSION_ID_BYTES);
    const deletePrefixes = this.#list(() => this.#key());
    const deletes = this.#list(() => this.#key());
    const puts = this.#list(() => this.#put());
    const bumps = this.#list(() => ({
      ino: this.#number(),
      links: this.#number(),
      entries: this.#number(),
      mtimeSec: this.#number(),
      mtimeNsec: this.#number(),
    }));
    if (this.#at !== this.#end) throw new RangeError(`journal entry: ${this.#end - this.#at} trailing bytes`);
    return { session, delta: { id, resolvedBelow, deletePrefixes, deletes, puts, bumps }, seq, previousSeq, syncedSeq, timeMs };
  }

  #put(): Put {
    const key = this.#key();
    const link = this.#number();
    const length = this.#u32();
    if (length === APPEND) return { key, link, chunks: [], value: this.#bytes(this.#u32()), isAppend: true };
    const chunks = Array.from({ length }, () => this.#bytes(CHUNK_ID_BYTES));
    return { key, link, chunks, value: this.#bytes(this.#u32()) };
  }

  #take(bytes: number): number {
    const at = this.#at;
    if (at + bytes > this.#end) throw new RangeError("journal entry: a field extends past the end of the entry");
    this.#at = at + bytes;
    return at;
  }
  #number(): number {
    return this.#file.readDoubleLE(this.#take(NUMBER_BYTES));
  }
  #u32(): number {
    return this.#file.readUInt32LE(this.#take(4));
  }
  #bytes(length: number): Uint8Array {
    const at = this.#take(length);
    return new Uint8Array(this.#file.buffer, this.#file.byteOffset + at, length);
  }
  #key(): Uint8Array {
    return this.#bytes(this.#file.readUInt8(this.#take(1)));
  }
  #list<T>(read: () => T): T[] {
    return Array.from({ length: this.#u32() }, read);
  }
}
