/**
 * A shard's open SQLite transaction, and its replay from the journal.
 *
 * The journal has every acknowledged delta and no failed one. At start and after any failure, rebuild() therefore rolls back and replays
 * the journal from the last commit. The writer decides when to commit.
 *
 * If the database is too corrupt for that, the shard is read-only. The journal then stays as it is, and reads get its deltas from
 * unapplied-deltas.ts.
 */
import type { Database } from "bun:sqlite";
import { discard } from "#common/discard.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { CommitPace } from "../checkpoint/commit-pace.ts";
import type { DatabaseFile } from "../checkpoint/database-file.ts";
import type { ShardWal } from "../checkpoint/wal.ts";
import type { History } from "../history/history.ts";
import { addHistorySizes, lacksHistorySizes } from "../history/tables.ts";
import type { DeltaLog } from "../journal/delta-log.ts";
import type { JournalEntry } from "../journal/journal-entry.ts";
import { AppliedDeltas } from "../tables/applied-deltas.ts";
import { addChunkSizes, type ChunkSizes, hasChunkSizes } from "../tables/chunk-sizes.ts";
import type { RecordTotal, Statements } from "../tables/database.ts";
import { Drops } from "../tables/drops.ts";
import { isCorruptFile } from "../tables/errors.ts";
import { storeJournalKey } from "../tables/journal-key.ts";
import { liveRows } from "../tables/reads.ts";
import { SequenceNumbers } from "../tables/sequence-numbers.ts";
import { DeltaApplier } from "./apply.ts";
import type { ShardFaults } from "./faults.ts";
import { UnappliedDeltas } from "./unapplied-deltas.ts";

/** A write to a read-only shard repeats the replay at most this often. A disk that fails a read may succeed later. */
const REPLAY_RETRY_MS = 5_000;
const READ_ONLY = "the namespace is read-only, because its database is corrupt";

interface TransactionParts {
  readonly db: Database;
  readonly sql: Statements;
  readonly history: History;
  readonly sizes: ChunkSizes;
  readonly total: RecordTotal;
  readonly journal: DeltaLog;
  /** The key of the journal's frames, or null if the log is shared, and has no frames. */
  readonly journalKey: number | null;
  readonly wal: ShardWal;
  readonly pace: CommitPace;
  readonly file: DatabaseFile;
  readonly faults: ShardFaults;
  /** A commit has failed for lack of space. `isGrowing`: it adds more bytes of records than it deletes. */
  readonly onFull: (isGrowing: boolean) => void;
}

export class ShardTransaction {
  readonly sql: Statements;
  readonly applied: AppliedDeltas;
  readonly drops: Drops;
  readonly applier: DeltaApplier;
  readonly numbers: SequenceNumbers;
  readonly #db: Database;
  readonly #history: History;
  readonly #sizes: ChunkSizes;
  readonly #journal: DeltaLog;
  readonly #journalKey: number | null;
  readonly #wal: ShardWal;
  readonly #pace: CommitPace;
  readonly #file: DatabaseFile;
  readonly #faults: ShardFaults;
  readonly #onFull: TransactionParts["onFull"];

  #lastSeq = 0;
  /** The committed values, restored if the open transaction is lost. */
  #committedSeq: number;
  #committedInodes: number;
  #committedBytes: number;

  #isOpen = false;
  #isLost = false;
  #wasBegun = false;
  #isCommitSynced = true;
  /** ShardFaults.count at the transaction's beginning. */
  #faultsAtBegin = 0;
  #unapplied: UnappliedDeltas | null = null;
  /** The performance.now() at which the shard became read-only. */
  #readOnlySinceMs = 0;

  /** Replays the deltas that an earlier process left in the journal. @throws NodeError, SQLite and system errors */
  constructor({ db, sql, history, sizes, total, journal, journalKey, wal, pace, file, faults, onFull }: TransactionParts) {
    this.#db = db;
    this.sql = sql;
    this.#history = history;
    this.#sizes = sizes;
    this.#journal = journal;
    this.#journalKey = journalKey;
    this.#wal = wal;
    this.#pace = pace;
    this.#file = file;
    this.#faults = faults;
    this.#onFull = onFull;
    this.applied = new AppliedDeltas(sql);
    this.drops = new Drops(sql, history, total);
    this.applier = new DeltaApplier(sql, this.applied, this.drops, history, sizes, total);
    this.#committedSeq = this.meta("lastSeq");
    this.#committedInodes = this.meta("inodes");
    this.#committedBytes = this.meta("bytes");
    this.#rebuild();
    this.numbers = new SequenceNumbers(sql, this.#lastSeq);
  }

  /** The last applied delta. Restarts and failures leave gaps in the numbers. */
  get lastSeq(): number {
    return this.#lastSeq;
  }
  get committedSeq(): number {
    return this.#committedSeq;
  }
  get isOpen(): boolean {
    return this.#isOpen;
  }
  /** The transaction was lost and could not be rebuilt, so reads must fail. */
  get isLost(): boolean {
    return this.#isLost;
  }
  /** The deltas that only the journal has, or null unless the shard is read-only. */
  get unapplied(): UnappliedDeltas | null {
    return this.#unapplied;
  }
  /** A transaction has begun since the shard was opened. */
  get wasBegun(): boolean {
    return this.#wasBegun;
  }
  /** Whether the last commit was synced. It is false from commitWithoutSync() until the next commit. */
  get isCommitSynced(): boolean {
    return this.#isCommitSynced;
  }

  meta(name: string): number {
    return this.sql.getMeta.get(name)?.value ?? 0;
  }

  /** Call before each change, after checkWritable. It continues an open transaction. */
  begin(): void {
    if (this.#unapplied !== null) throw this.#unapplied.refusal;
    this.#sizes.invalidate();
    this.#history.invalidate();
    if (this.#isOpen) return;
    this.#wasBegun = true;
    this.#wal.fitToDisk();
    this.sql.begin.run();
    this.#isOpen = true;
    this.#faultsAtBegin = this.#faults.count;
    this.#pace.opened();
  }

  /** Makes an applied entry the last one, and counts it towards the next commit and checkpoint. */
  advance({ seq, delta, corrections }: JournalEntry): void {
    this.#lastSeq = seq;
    const rows = 1 + delta.puts.length + delta.deletes.length + delta.bumps.length + (corrections?.length ?? 0);
    let bytes = 0;
    for (const put of delta.puts) bytes += put.isAppend ? this.#pace.countAppend(put.key) : put.value.length + put.chunks.length;
    this.#pace.count(rows);
    this.#wal.count(rows, bytes);
  }

  /** Applies an entry that is already in the journal. */
  replay(entry: JournalEntry): void {
    this.applier.write(entry);
    this.advance(entry);
  }

  /** Runs `write`, and rebuilds if it fails. For deferred records: they are in the journal, so a failure loses none. */
  writeOrRebuild(write: () => void): void {
    try {
      write();
    } catch (error) {
      this.recover(error);
    }
  }

  /** Writes all deferred records, and rebuilds a lost transaction. @throws NodeError */
  checkReadable(): void {
    if (!this.#isLost) this.writeOrRebuild(() => this.applier.settle());
    if (!this.#isLost) return;
    try {
      this.#rebuild();
    } catch (error) {
      throw this.#faults.explain(error);
    }
  }

  /** Call before a change, and before reading `lastSeq` for it. @throws NodeError */
  checkWritable(): void {
    // After a read has met corruption, SQLite refuses the transaction's writes and its commit.
    if (this.#isOpen && this.#unapplied === null && this.#faults.count !== this.#faultsAtBegin) this.#isLost = true;
    // A backup may be copying the journal.
    if (this.#unapplied !== null && !this.#wal.isHeld && performance.now() - this.#readOnlySinceMs >= REPLAY_RETRY_MS) this.#isLost = true;
    if (this.#isLost) this.checkReadable();
    if (this.#unapplied !== null) throw this.#unapplied.refusal;
  }

  /** Call after a change has failed. It rebuilds the transaction. @returns the error to throw */
  recover(error: unknown): NodeError {
    const failure = this.#faults.explain(error);
    if (this.#unapplied === null) this.#tryTo(() => this.#rebuild());
    return failure;
  }

  #tryTo(rebuild: () => void): void {
    try {
      rebuild();
    } catch (error) {
      // isLost stays set, and the next request retries. A corrupt entry of the journal throws a RangeError.
      discard(error, RangeError);
      this.#faults.explain(error);
    }
  }

  /** @throws with `isLost` set */
  #rebuild(): void {
    try {
      this.#rollBack();
      this.#history.reload();
      this.#reloadDrops();
      const entries = this.#journal.entriesAfter(this.#committedSeq);
      if (entries.length > 0) this.begin();
      for (const entry of entries) this.replay(entry);
      this.#isLost = false;
    } catch (error) {
      this.#becomeReadOnly(this.#requireCorruptFile(error));
    }
  }

  /** @throws `error`, unless it shows a corrupt database file */
  #requireCorruptFile(error: unknown): NodeError {
    const failure = this.#faults.explain(error);
    if (!isCorruptFile(failure)) throw failure;
    return failure;
  }

  #reloadDrops(): void {
    try {
      this.drops.reload();
    } catch (error) {
      const failure = this.#requireCorruptFile(error);
      // Deleted content would come back.
      if (!this.drops.wasEmptyAt(this.#committedSeq)) throw failure;
    }
  }

  /** @throws with `isLost` set */
  #becomeReadOnly(cause: NodeError): void {
    this.#rollBack();
    this.#history.hideSnapshots(cause);
    try {
      this.#history.reload();
    } catch (error) {
      // The live records need nothing of the history.
      this.#requireCorruptFile(error);
    }
    this.#reloadDrops();
    const entries = this.#journal.entriesAfter(this.#committedSeq);
    this.#unapplied = new UnappliedDeltas(liveRows(this.sql, this.drops), entries, this.#faults.consequence(READ_ONLY));
    if (this.#unapplied.changesSnapshots) this.#history.hideSnapshots(cause);
    this.#readOnlySinceMs = performance.now();
    this.#lastSeq = entries.at(-1)?.seq ?? this.#committedSeq;
    this.#isLost = false;
  }

  /** Returns to the last commit, and leaves `isLost` set. */
  #rollBack(): void {
    this.#isLost = true;
    this.#unapplied = null;
    // SQLite rolls back by itself on SQLITE_FULL and SQLITE_IOERR (lang_transaction.html, section 2.1).
    if (this.#db.inTransaction) this.sql.rollback.run();
    this.#isOpen = false;
    this.applier.forgetPending();
    this.applied.reset();
    this.applier.inodes = this.#committedInodes;
    this.applier.total.bytes = this.#committedBytes;
    this.#lastSeq = this.#committedSeq;
    this.#sizes.invalidate();
    // In the transaction, which stays in memory: a shard must open on a full disk.
    if (!hasChunkSizes(this.#db)) {
      this.begin();
      addChunkSizes(this.#db);
    }
    if (lacksHistorySizes(this.#db)) {
      this.begin();
      addHistorySizes(this.#db);
    }
  }

  /** The caller must sync the WAL next. @throws NodeError, with the transaction open again or the shard read-only */
  commit(): void {
    // Entries that the log may still reject must not reach the database.
    if (this.#journal.unsettled !== null) throw new NodeError("shutting_down", "the shared log has not accepted all deltas yet");
    this.#wal.endBackground();
    this.checkWritable();
    try {
      this.begin();
      this.applier.settle();
      if (this.numbers.reserve() && this.#journalKey !== null) storeJournalKey(this.sql, this.#journalKey);
      this.sql.setMeta.run("lastSeq", this.#lastSeq);
      this.sql.setMeta.run("inodes", this.applier.inodes);
      this.sql.setMeta.run("bytes", this.applier.total.bytes);
      this.drops.noteIfEmpty(this.#lastSeq);
      const fileBytes = this.#file.allocate();
      this.sql.commit.run();
      this.#file.committed(fileBytes);
      this.numbers.committed();
      this.#wal.committed();
    } catch (error) {
      const failure = this.#faults.explain(error);
      this.#pace.failed(failure);
      if (failure.code === "no_space") this.#makeSpace();
      // The next commit would meet the same page, so further deltas would only pile up in the journal.
      this.#tryTo(() => (isCorruptFile(failure) ? this.#becomeReadOnly(failure) : this.#rebuild()));
      throw failure;
    }
    this.#isOpen = false;
    this.#isCommitSynced = true;
    this.#committedSeq = this.#lastSeq;
    this.#committedInodes = this.applier.inodes;
    this.#committedBytes = this.applier.total.bytes;
  }

  /** After a checkpoint, the next transaction overwrites the WAL instead of extending it. It must begin after that checkpoint. */
  #makeSpace(): void {
    if (this.#db.inTransaction) this.sql.rollback.run();
    if (!this.#wal.isHeld) this.#wal.tryCheckpoint();
    this.#onFull(this.applier.total.bytes > this.#committedBytes);
  }

  /** A commit that only the journal makes durable, until the next one. @throws like commit() */
  commitWithoutSync(): void {
    this.commit();
    this.#isCommitSynced = false;
  }

  /** Commits and checkpoints everything, so that neither WAL nor journal is needed. Blocks. @throws SQLite and system errors */
  commitAndCheckpoint(): void {
    this.commit();
    this.#wal.checkpoint();
    this.#wal.syncNow();
    this.#journal.clear(this.#committedSeq);
  }
}
