/**
 * Deferred deletes. A file can have millions of chunk references, and decrementing them all would block the node for seconds. So a large
 * delete only records a drop entry. Its records vanish at once for reads and checks, and their references are decremented later in slices
 * of a few milliseconds. Drop entries are in the database, and survive a crash.
 *
 * A record that an older snapshot sees stays visible to it, and then moves to the history with its references.
 *
 * Only region records are deleted this way, because no others reference chunks.
 */
import { byteText } from "#common/protocol/codec/byte-text.ts";
import { isRegionKey, prefixEnd } from "#common/protocol/model/record-keys.ts";
import { readableIds } from "./chunk-list.ts";
import { dropReference } from "./chunk-refs.ts";
import type { DropRow, RecordTotal, Statements } from "./database.ts";

/** References that a delta decrements inline. Larger deletes are deferred. */
export const DROP_AT_ONCE_MAX = 1_024;
/** References decremented in one slice: about 1 ms. Its transaction costs a tenth of that. */
const SLICE_REFS = 256;
/** A chunk id, in the list of a record. */
const ID_BYTES = 32;
/** The prefix of an inode's region keys: kind, inode and sub key. */
const REGION_PREFIX_BYTES = 10;
/** The key in `meta` for the last delta, if the table was empty at its commit. */
const EMPTY_AT_NAME = "noDropsAt";

/** The part of history/history.ts that keeps dropped records for snapshots. It documents the methods. */
interface History {
  dropSeq(prefix: Uint8Array): number;
  noteDrop(prefix: Uint8Array, seq: number): number;
  forgetDrop(prefix: Uint8Array): void;
  keep(key: Uint8Array, version: number, died: number): boolean;
}

export class Drops {
  readonly #sql: Statements;
  readonly #history: History;
  readonly #total: RecordTotal;
  /** The deleted prefixes or whole keys, as latin1 text, each with its History.dropSeq. */
  readonly #noted = new Map<string, number>();

  constructor(sql: Statements, history: History, total: RecordTotal) {
    this.#total = total;
    this.#history = history;
    this.#sql = sql;
  }

  /** Call in each commit. The note lets a shard be read although the table's page is bad. No release adds an entry without a delta. */
  noteIfEmpty(lastSeq: number): void {
    this.#sql.setMeta.run(EMPTY_AT_NAME, this.isEmpty ? lastSeq : -1);
  }

  /** Whether the table was empty at the commit of this delta. */
  wasEmptyAt(committedSeq: number): boolean {
    return this.#sql.getMeta.get(EMPTY_AT_NAME)?.value === committedSeq;
  }

  /** Reads the state from the database after a rollback, and at the start. */
  reload(): void {
    this.#noted.clear();
    for (const { prefix } of this.#sql.allDrops.all()) this.#noted.set(byteText(prefix), this.#history.dropSeq(prefix));
  }

  get isEmpty(): boolean {
    return this.#noted.size === 0;
  }

  /** Whether the record counts as deleted. */
  has(key: Uint8Array): boolean {
    return this.seqOf(key) !== undefined;
  }

  /** The delta that deleted the record, or 0 if that is older than all snapshots. Undefined: it does not count as deleted. */
  seqOf(key: Uint8Array): number | undefined {
    if (this.#noted.size === 0 || !isRegionKey(key)) return undefined;
    return this.#noted.get(byteText(key, 0, REGION_PREFIX_BYTES)) ?? this.#noted.get(byteText(key));
  }

  /** Whether all region records of the key's inode count as deleted. */
  hasInode(key: Uint8Array): boolean {
    return this.#noted.size > 0 && this.#noted.has(byteText(key, 0, REGION_PREFIX_BYTES));
  }

  /** An upper bound on the chunk references of the region records under `prefix`. */
  references(prefix: Uint8Array): number {
    return Math.floor((this.#sql.chunkBytes.get(prefix, endOf(prefix))?.bytes ?? 0) / ID_BYTES);
  }

  /** Marks the region records under `prefix` as deleted: one whole key, or all of an inode. */
  note(prefix: Uint8Array, seq: number, timeMs: number): void {
    if (this.#noted.has(byteText(prefix))) return;
    // Finish any narrower entry first: only it knows how far its record was decremented.
    for (const noted of [...this.#noted.keys()])
      if (noted.length > prefix.length && noted.startsWith(byteText(prefix))) this.finish(Buffer.from(noted, "latin1"));
    this.#sql.addDrop.run(prefix, timeMs);
    this.#noted.set(byteText(prefix), this.#history.noteDrop(prefix, seq));
  }

  /** One slice. Returns whether there is more. @throws SQLite's errors */
  slice(): boolean {
    const drop = this.#sql.firstDrop.get();
    if (drop === null) return false;
    this.#slice(drop, SLICE_REFS);
    return this.#noted.size > 0;
  }

  /** Completes the deferred delete of a record that is about to be written again. */
  finish(key: Uint8Array): void {
    while (this.has(key)) {
      const drop = this.#sql.dropOf.get(key) ?? this.#sql.dropOf.get(key.subarray(0, REGION_PREFIX_BYTES));
      if (drop === null) break;
      this.#slice(drop, Number.POSITIVE_INFINITY);
    }
  }

  #slice({ prefix, timeMs, done }: DropRow, limit: number): void {
    const row = this.#sql.firstChunks.get(prefix, endOf(prefix));
    if (row === null) {
      this.#sql.removeDrop.run(prefix);
      this.#history.forgetDrop(prefix);
      this.#noted.delete(byteText(prefix));
      return;
    }
    // A record that is partly decremented was visible to no snapshot, and later snapshots are newer than its deletion.
    if (this.#history.keep(row.key, row.version, this.#noted.get(byteText(prefix)) ?? 0)) {
      this.#sql.remove.run(row.key);
      return;
    }
    const ids = readableIds(row.chunks);
    const end = Math.min(ids.length, done + limit);
    for (let i = done; i < end; i++) dropReference(this.#sql, ids.at(i), timeMs);
    if (end < ids.length) {
      this.#sql.setDropDone.run(end, prefix);
      return;
    }
    this.#sql.remove.run(row.key);
    this.#total.bytes -= row.bytes;
    if (done > 0) this.#sql.setDropDone.run(0, prefix);
  }
}

function endOf(prefix: Uint8Array): Uint8Array {
  return prefixEnd(prefix) ?? new Uint8Array();
}
