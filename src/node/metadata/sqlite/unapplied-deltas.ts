/**
 * The acknowledged deltas that a corrupt database cannot take. They stay in the journal, and are laid over the committed rows in memory, so
 * that no read returns an older state. The effects are those of apply.ts.
 */
import { byteText } from "#common/protocol/codec/byte-text.ts";
import type { NodeError } from "#common/protocol/errors.ts";
import type { Bump, Counters, Put } from "#common/protocol/messages.ts";
import { bumped } from "#common/protocol/model/counters.ts";
import { inodeOfKey, isInodePrefix } from "#common/protocol/model/record-keys.ts";
import { corruptFileError } from "#common/sqlite/checked-database.ts";
import { isCommand } from "../history/commands.ts";
import type { JournalEntry } from "../journal/journal-entry.ts";
import { type KeyedRecordRow, type RecordRow, recordCrc } from "../tables/database.ts";
import { NO_COUNTERS, type RowSource } from "../tables/reads.ts";

interface WrittenRecord {
  version: number;
  /** The last put of the whole record, or null if the deltas only append to the stored one. */
  readonly put: Put | null;
  readonly appended: Uint8Array[];
}

interface ChangedCounters {
  /** The inode was deleted, so the bumps do not begin at the stored counters. */
  readonly isReset: boolean;
  readonly bumps: Bump[];
}

const bytesOf = (text: string): Uint8Array => new Uint8Array(Buffer.from(text, "latin1"));

export class UnappliedDeltas implements RowSource {
  readonly count: number;
  /** The error for each write. */
  readonly refusal: NodeError;
  /** Whether a delta creates, holds or deletes a snapshot. The other deltas change no snapshot that the database has. */
  readonly changesSnapshots: boolean = false;
  readonly #stored: RowSource;
  /** By key, as byteText. null: the record was deleted. */
  readonly #records = new Map<string, WrittenRecord | null>();
  /** The last delta that has deleted each prefix. */
  readonly #deletedPrefixes = new Map<string, number>();
  readonly #counters = new Map<number, ChangedCounters>();
  readonly #chunks = new Set<string>();
  readonly #sortedKeys: string[];

  constructor(stored: RowSource, entries: readonly JournalEntry[], refusal: NodeError) {
    this.#stored = stored;
    this.count = entries.length;
    this.refusal = refusal;
    for (const entry of entries) {
      if (isCommand(entry.session, entry.delta)) this.changesSnapshots = true;
      else this.#add(entry);
    }
    this.#sortedKeys = [...this.#records.keys()].sort();
  }

  #add({ seq, delta }: JournalEntry): void {
    for (const prefix of delta.deletePrefixes) {
      this.#deletedPrefixes.set(byteText(prefix), seq);
      if (isInodePrefix(prefix)) this.#counters.set(inodeOfKey(prefix), { isReset: true, bumps: [] });
    }
    for (const key of delta.deletes) this.#records.set(byteText(key), null);
    for (const put of delta.puts) {
      const key = byteText(put.key);
      const record = put.isAppend
        ? (this.#records.get(key) ?? { version: seq, put: null, appended: [] })
        : { version: seq, put, appended: [] };
      record.version = seq;
      if (put.isAppend) record.appended.push(put.value);
      this.#records.set(key, record);
      for (const id of put.chunks) this.#chunks.add(byteText(id));
    }
    for (const bump of delta.bumps) this.#counters.getOrInsertComputed(bump.ino, () => ({ isReset: false, bumps: [] })).bumps.push(bump);
  }

  /** Whether one of the deltas refers to the chunk. */
  holdsChunk(id: Uint8Array): boolean {
    return this.#chunks.has(byteText(id));
  }

  /** The chunks that the deltas refer to. */
  get chunks(): IteratorObject<Uint8Array> {
    return this.#chunks.values().map(bytesOf);
  }

  /** The record as the deltas leave it: null if they delete it, undefined if they do not touch it. */
  #find(key: string): WrittenRecord | null | undefined {
    const record = this.#records.get(key);
    for (let length = 1; length <= key.length && this.#deletedPrefixes.size > 0; length++) {
      // A delta deletes its prefixes before it puts.
      if ((this.#deletedPrefixes.get(key.slice(0, length)) ?? 0) > (record?.version ?? 0)) return null;
    }
    return record;
  }

  #rowOf(key: Uint8Array, { version, put, appended }: WrittenRecord): RecordRow {
    const stored = put === null ? this.#stored.get(key) : null;
    const first = put ?? stored;
    if (first === null) throw corruptFileError(`a record of inode ${inodeOfKey(key)} is missing`);
    // A corrupt record must keep failing its checksum.
    const error = stored === null ? 0 : stored.crc ^ recordCrc(key, stored.version, stored.link, stored.value);
    const value = new Uint8Array(Buffer.concat([first.value, ...appended]));
    return { version, link: first.link, crc: (recordCrc(key, version, first.link, value) ^ error) >>> 0, value };
  }

  get(key: Uint8Array): RecordRow | null {
    const record = this.#find(byteText(key));
    return record === undefined ? this.#stored.get(key) : record && this.#rowOf(key, record);
  }

  isDropped(key: Uint8Array): boolean {
    const record = this.#find(byteText(key));
    return record === undefined ? this.#stored.isDropped(key) : record === null;
  }

  counters(ino: number): Counters | null {
    const changed = this.#counters.get(ino);
    let counters = changed?.isReset === true ? null : this.#stored.counters(ino);
    for (const bump of changed?.bumps ?? [])
      counters = bumped(counters ?? { ...NO_COUNTERS, mtimeSec: bump.mtimeSec, mtimeNsec: bump.mtimeNsec }, bump);
    return counters;
  }

  /** Deleted rows are included, like those of a deferred delete. So fewer than `limit` rows still mean the end of the range. */
  range(from: Uint8Array, to: Uint8Array | null, limit: number): KeyedRecordRow[] {
    const stored = new Map(this.#stored.range(from, to, limit).map((row) => [byteText(row.key), row]));
    const [first, end] = [byteText(from), to && byteText(to)];
    const written = this.#sortedKeys.values().filter((key) => key >= first && (end === null || key < end) && Boolean(this.#find(key)));
    return [...new Set([...stored.keys(), ...written.take(limit)])]
      .sort()
      .slice(0, limit)
      .map((text) => {
        const [key, record] = [bytesOf(text), this.#find(text)];
        return record ? { key, ...this.#rowOf(key, record) } : (stored.get(text) as KeyedRecordRow);
      });
  }
}
