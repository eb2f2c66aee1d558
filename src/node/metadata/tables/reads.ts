/** Reads of a shard. They are synchronous, and therefore consistent. A point read costs 2 us. */
import type { NodeError } from "#common/protocol/errors.ts";
import type { Counters, InodeBundle, ListEntry, StoredRecord } from "#common/protocol/messages.ts";
import {
  dentryKey,
  dentryPrefix,
  inodeKey,
  inodeOfKey,
  NAME_HASH_BYTES,
  prefixEnd,
  regionKey,
} from "#common/protocol/model/record-keys.ts";
import type { EntrySelection, Listing, RangeResponse } from "../engine.ts";
import { type KeyedRecordRow, type RecordRow, recordCrc, type Statements } from "./database.ts";
import type { Drops } from "./drops.ts";

type KeyedRecord = RangeResponse["records"][number];

/** Initial and maximum rows of one query, so that large values are not read far beyond the byte limit. */
const RANGE_STEP_MIN = 16;
const RANGE_STEP_MAX = 512;
/** A record's size in a response, in addition to its value. */
const RECORD_OVERHEAD_BYTES = 64;

export const NO_COUNTERS: Readonly<Counters> = Object.freeze({ links: 0, entries: 0, mtimeSec: 0, mtimeNsec: 0, bumps: 0 });

/** Returned for a record that fails its checksum. No encrypted record is this short, so the client treats only it as corrupt. */
const CORRUPT_VALUE = new Uint8Array();
/** Corrupt records remembered as reported. Beyond this, all may be reported again. */
const REPORTED_MAX = 4_096;

/** The smallest key above `key`. */
export function incremented(key: Uint8Array): Uint8Array {
  const next = new Uint8Array(key.length + 1);
  next.set(key);
  return next;
}

/** The keys of a directory's entries with hash > after. */
export function listingBounds(dir: number, after: Uint8Array): { from: Uint8Array; to: Uint8Array | null } {
  const prefix = dentryPrefix(dir);
  return { from: after.length === 0 ? prefix : incremented(dentryKey(dir, after)), to: prefixEnd(prefix) };
}

/** The rows of the live namespace, or of a snapshot. */
export interface RowSource {
  get(key: Uint8Array): RecordRow | null;
  counters(ino: number): Counters | null;
  range(from: Uint8Array, to: Uint8Array | null, limit: number): KeyedRecordRow[];
  /** The row is still there, but counts as deleted. */
  isDropped(key: Uint8Array): boolean;
}

export function liveRows(sql: Statements, drops: Drops): RowSource {
  return {
    get: (key) => sql.get.get(key),
    counters: (ino) => sql.counters.get(ino),
    range: (from, to, limit) => (to === null ? sql.rangeOpen.all(from, limit) : sql.range.all(from, to, limit)),
    isDropped: (key) => drops.has(key),
  };
}

/** The part of sqlite/faults.ts that reads use. */
export interface ReadFaults {
  /** Called once for each record that fails its checksum, with its key in hexadecimal and its inode. */
  onCorruptRecord(record: string): void;
  explain(error: unknown): NodeError;
}

export class ShardReads {
  readonly #rows: RowSource;
  readonly #faults: ReadFaults;
  readonly #reported = new Set<string>();

  constructor(rows: RowSource, faults: ReadFaults) {
    this.#rows = rows;
    this.#faults = faults;
  }

  #record(key: Uint8Array, row: RecordRow): StoredRecord {
    const { version, link, value } = row;
    if (recordCrc(key, version, link, value) === row.crc) return { version, link, value };
    const name = `${key.toHex()} (inode ${inodeOfKey(key)})`;
    if (!this.#reported.has(name)) {
      if (this.#reported.size >= REPORTED_MAX) this.#reported.clear();
      this.#reported.add(name);
      this.#faults.onCorruptRecord(name);
    }
    return { version, link, value: CORRUPT_VALUE };
  }

  record(key: Uint8Array): StoredRecord | null {
    if (this.#rows.isDropped(key)) return null;
    const row = this.#rows.get(key);
    return row === null ? null : this.#record(key, row);
  }

  counters(ino: number): Counters | null {
    return this.#rows.counters(ino);
  }

  range(from: Uint8Array, to: Uint8Array | null, limit: number, maxBytes: number): RangeResponse {
    const records: RangeResponse["records"] = [];
    let bytes = 0;
    let at = from;
    for (let rowsAtOnce = RANGE_STEP_MIN; ; rowsAtOnce = Math.min(RANGE_STEP_MAX, 2 * rowsAtOnce)) {
      const step = Math.min(rowsAtOnce, limit + 1 - records.length);
      const rows = this.#rows.range(at, to, step);
      for (const row of rows) {
        if (this.#rows.isDropped(row.key)) continue;
        // The first record always goes out, or a reader would never get past a large one.
        if (records.length === limit || (records.length > 0 && bytes >= maxBytes)) return { records, more: true };
        records.push({ key: row.key, record: this.#record(row.key, row) });
        bytes += row.key.length + row.value.length + RECORD_OVERHEAD_BYTES;
      }
      const last = rows.at(-1);
      if (last === undefined || rows.length < step) return { records, more: false };
      at = incremented(last.key);
    }
  }

  inode(ino: number, region0MaxBytes: number): InodeBundle {
    const attr = this.record(inodeKey(ino));
    if (attr === null) return { ino, attr, counters: null, region0: null, leased: false };
    const counters = this.#rows.counters(ino);
    // A directory (one that was ever bumped) has no regions.
    const region0 = region0MaxBytes > 0 && counters === null ? this.#firstRegion(ino, region0MaxBytes) : null;
    return { ino, attr, counters, region0, leased: false };
  }

  /** A client asks for an omitted region when it needs it. So a bad page in one file's content does not fail its directory's listing. */
  #firstRegion(ino: number, maxBytes: number): StoredRecord | null {
    try {
      const region = this.record(regionKey(ino, 0));
      return region !== null && region.value.length > maxBytes ? null : region;
    } catch (error) {
      const failure = this.#faults.explain(error);
      if (failure.code !== "damaged") throw failure;
      return null;
    }
  }

  lookup(key: Uint8Array, region0MaxBytes: number): { dentry: StoredRecord | null; inode: InodeBundle | null } {
    const dentry = this.record(key);
    return { dentry, inode: dentry === null || dentry.link === 0 ? null : this.inode(dentry.link, region0MaxBytes) };
  }

  list(dir: number, which: EntrySelection, limit: number, maxBytes: number, region0MaxBytes: number | null): Listing {
    if (!(which instanceof Uint8Array))
      return this.#listing(dir, this.#dentries(dir, which.slice(0, limit)), false, maxBytes, region0MaxBytes);
    const { from, to } = listingBounds(dir, which);
    return this.entries(dir, from, to, limit, maxBytes, region0MaxBytes);
  }

  /** Reads lazily, so that nothing is read beyond a full response. */
  *#dentries(dir: number, hashes: readonly Uint8Array[]): Generator<KeyedRecord> {
    for (const hash of hashes) {
      const key = dentryKey(dir, hash);
      const record = this.record(key);
      if (record !== null) yield { key, record };
    }
  }

  /** Like list, for the entries with from <= key < to. */
  entries(dir: number, from: Uint8Array, to: Uint8Array | null, limit: number, maxBytes: number, region0MaxBytes: number | null): Listing {
    const { records, more } = this.range(from, to, limit, maxBytes);
    return this.#listing(dir, records, more, maxBytes, region0MaxBytes);
  }

  #listing(dir: number, records: Iterable<KeyedRecord>, more: boolean, maxBytes: number, region0MaxBytes: number | null): Listing {
    const prefix = dentryPrefix(dir);
    const entries: ListEntry[] = [];
    let bytes = 0;
    for (const { key, record } of records) {
      if (entries.length > 0 && bytes >= maxBytes) return { entries, more: true, counters: this.counters(dir) ?? { ...NO_COUNTERS } };
      const inode = region0MaxBytes === null || record.link === 0 ? null : this.inode(record.link, region0MaxBytes);
      entries.push({ hash: key.subarray(prefix.length, prefix.length + NAME_HASH_BYTES), dentry: record, inode });
      bytes += key.length + record.value.length + RECORD_OVERHEAD_BYTES;
      if (inode !== null) bytes += (inode.attr?.value.length ?? 0) + (inode.region0?.value.length ?? 0) + 2 * RECORD_OVERHEAD_BYTES;
    }
    return { entries, more, counters: this.counters(dir) ?? { ...NO_COUNTERS } };
  }
}
