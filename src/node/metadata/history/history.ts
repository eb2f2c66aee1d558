/**
 * A shard's snapshots, and the replaced rows that they still see. A snapshot is a name for a sequence number, so creating one writes one
 * row. Before a delta overwrites or deletes a row that a snapshot sees, the row is copied into the history, and its chunk references go
 * with it.
 *
 *   tables.ts      the schema
 *   commands.ts    creation, holds and deletion as deltas
 *   creators.ts    the creator and the names of a grant's snapshot
 *   reader.ts      reads a snapshot
 *   purge.ts       frees the rows of deleted snapshots
 *   retained-bytes.ts  counts the bytes that only snapshots keep
 *
 * All changes stand inside a transaction of the shard.
 */
import type { Database } from "bun:sqlite";
import { NodeError } from "#common/protocol/errors.ts";
import type { Counters } from "#common/protocol/messages.ts";
import type { StoredSnapshot } from "../engine.ts";
import type { ChunkSizes } from "../tables/chunk-sizes.ts";
import type { RecordTotal, Statements } from "../tables/database.ts";
import type { SnapshotCommand } from "./commands.ts";
import { purgeSlice } from "./purge.ts";
import { countSlice } from "./retained-bytes.ts";
import {
  createHistoryTables,
  type HistoryStatements,
  hasHistoryTables,
  prepareHistoryStatements,
  readSnapshots,
  storeHold,
} from "./tables.ts";

/** The key in `meta` for the id of the newest snapshot ever created. */
const LAST_ID = "snapshotId";
/** Retained counters are padded to this size, so that quotas count about as much as their row takes. */
export const RETAINED_COUNTERS_MIN_BYTES = 48;

export class History {
  readonly #db: Database;
  readonly #total: RecordTotal;
  readonly #live: Statements;
  readonly #sizes: ChunkSizes;
  /** The statements on the history tables, or null until the shard has those tables. */
  #statements: HistoryStatements | null = null;
  /** The snapshots, oldest first. */
  #snapshots: readonly StoredSnapshot[] = [];
  /** Set while #snapshots may be wrong, because the database is corrupt. */
  #listError: NodeError | null = null;
  #isPurging = false;
  #isCounting = false;
  #retainedBytes: number | null = null;

  constructor(db: Database, live: Statements, sizes: ChunkSizes, total: RecordTotal) {
    this.#sizes = sizes;
    this.#total = total;
    this.#db = db;
    this.#live = live;
  }

  /** Reads the state from the database after a rollback, and at the start. */
  reload(): void {
    this.close();
    this.invalidate();
    this.#statements = hasHistoryTables(this.#db) ? prepareHistoryStatements(this.#db) : null;
    this.#snapshots = this.#statements === null ? [] : readSnapshots(this.#db);
    this.#listError = null;
    this.#isPurging = this.#statements !== null && this.#statements.firstPurge.get() !== null;
    this.#isCounting = (this.#statements?.uncounted.get()?.uncounted ?? 0) > 0;
  }

  /** Fails all reads of snapshots, until reload() has read their list. */
  hideSnapshots(error: NodeError): void {
    this.#listError = error;
  }

  /** Call before each change of the shard. */
  invalidate(): void {
    this.#retainedBytes = null;
  }

  /** See Shard.retainedBytes. */
  get retainedBytes(): number {
    this.#retainedBytes ??= this.#statements?.retainedBytes.get()?.bytes ?? 0;
    return this.#retainedBytes;
  }

  /** Whether the chunk counts in retainedBytes, if it is referenced. */
  keepsAlone(id: Uint8Array): boolean {
    return this.#statements !== null && this.#statements.isRetainedOnly.get(id) !== null;
  }

  close(): void {
    for (const statement of Object.values(this.#statements ?? {})) statement.finalize();
    this.#statements = null;
  }

  /** The statements on the history tables. They exist only for a shard that has, or once had, a snapshot. */
  get sql(): HistoryStatements {
    if (this.#statements === null) throw new Error("the shard has no history tables");
    return this.#statements;
  }

  /** @throws NodeError "damaged" */
  get snapshots(): readonly StoredSnapshot[] {
    if (this.#listError !== null) throw this.#listError;
    return this.#snapshots;
  }

  /** @throws NodeError "not_found" */
  snapshot(id: number): StoredSnapshot {
    const found = this.snapshots.findLast((snapshot) => snapshot.id === id);
    if (found === undefined) throw new NodeError("not_found", `snapshot ${id} was deleted`);
    return found;
  }

  /** `at` describes the command's delta. This is deterministic, like every delta. */
  apply(command: SnapshotCommand, at: { seq: number; timeMs: number; inodes: number }): void {
    if ("delete" in command) {
      this.#delete(command.delete, at.seq);
      return;
    }
    if ("hold" in command) {
      storeHold(this.#db, command.hold, command.tag, command.isHeld);
      this.#snapshots = readSnapshots(this.#db);
      return;
    }
    if (this.#statements === null) {
      createHistoryTables(this.#db);
      this.reload();
    }
    const id = Math.max(at.timeMs, (this.#live.getMeta.get(LAST_ID)?.value ?? 0) + 1);
    this.#live.setMeta.run(LAST_ID, id);
    this.sql.addSnapshot.run(id, command.create, at.seq, at.timeMs, at.inodes, command.token, this.#liveBytes());
    this.#snapshots = readSnapshots(this.#db);
  }

  /** See StoredSnapshot.bytes. It includes the records whose deferred delete is still running. */
  #liveBytes(): number | null {
    // The live chunks of a half released row would count as kept.
    while ((this.sql.firstPurge.get()?.done ?? 0) > 0) this.#purge();
    const { chargedBytes, isSized } = this.#sizes.sums;
    // More deltas can follow in the same batch.
    this.#sizes.invalidate();
    return isSized && !this.#isCounting ? Math.max(0, this.#total.bytes + chargedBytes - (this.sql.retainedBytes.get()?.bytes ?? 0)) : null;
  }

  #delete(id: number, seq: number): void {
    const index = this.#snapshots.findIndex((snapshot) => snapshot.id === id);
    const deleted = this.#snapshots[index];
    if (deleted === undefined) return;
    // A row that it saw, and that died after the next snapshot, is visible to that one too.
    this.sql.setPurge.run(seq, this.#snapshots[index + 1]?.seq ?? seq, deleted.seq, 0, 0);
    this.sql.removeSnapshot.run(id);
    this.#snapshots = readSnapshots(this.#db);
    this.#isPurging = true;
  }

  /** Whether a snapshot sees a row that delta `version` wrote and delta `died` replaced. */
  sees(version: number, died: number): boolean {
    return this.#snapshots.length > 0 && (this.#snapshots.findLast(({ seq }) => seq < died)?.seq ?? -1) >= version;
  }

  /** Call before delta `died` replaces or deletes a record. If it returns true, the history has taken over the record's references and size. */
  keep(key: Uint8Array, version: number, died: number): boolean {
    if (!this.sees(version, died)) return false;
    this.sql.keepRecord.run(died, key);
    return true;
  }

  /** Call before delta `died` changes a directory's counters. They have no version, so their last entry in the history stands in for it. */
  keepCounters(ino: number, died: number): void {
    if (this.#snapshots.length === 0) return;
    const version = this.sql.lastDeath.get(ino)?.died ?? 0;
    if (!this.sees(version, died)) return;
    const value = Buffer.from(JSON.stringify(this.#live.counters.get(ino)).padEnd(RETAINED_COUNTERS_MIN_BYTES));
    this.sql.keepCounters.run(ino, died, version, value);
    this.#total.bytes += value.length;
  }

  countersAt(ino: number, seq: number): Counters | null {
    const retained = this.sql.firstAfter.get(ino, seq);
    return retained === null ? this.#live.counters.get(ino) : (JSON.parse(new TextDecoder().decode(retained.value)) as Counters | null);
  }

  /** Records the delta of a deferred delete. Returns what dropSeq will. */
  noteDrop(prefix: Uint8Array, seq: number): number {
    if (this.#snapshots.length === 0) return 0;
    this.sql.addDropSeq.run(prefix, seq);
    return seq;
  }

  /** The delta of a deferred delete, or 0 if it is older than all snapshots. */
  dropSeq(prefix: Uint8Array): number {
    return this.#statements?.dropSeq.get(prefix)?.seq ?? 0;
  }

  forgetDrop(prefix: Uint8Array): void {
    this.#statements?.removeDropSeq.run(prefix);
  }

  /** Rows of a deleted snapshot may remain, or rows that retainedBytes lacks. */
  get hasWork(): boolean {
    return this.#isPurging || this.#isCounting;
  }

  /** Runs one slice of the history's background work. @throws SQLite's errors */
  work(): void {
    if (this.#isPurging) this.#purge();
    else if (this.#isCounting) this.#isCounting = countSlice(this.sql);
  }

  #purge(): void {
    const purge = this.sql.firstPurge.get();
    this.#isPurging = purge !== null;
    if (purge !== null) this.#total.bytes -= purgeSlice(this.sql, this.#live, purge, (version, died) => this.sees(version, died));
  }
}
