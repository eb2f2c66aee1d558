/**
 * A shard's open SQLite transaction, and its replay from the journal.
 *
 * The journal has every acknowledged delta and no failed one. At start and after any failure, rebuild() therefore rolls back and replays
 * the journal from the last commit. The writer decides when to commit.
 */
import type { Database } from "bun:sqlite";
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
import { toNodeError } from "../tables/errors.ts";
import { storeJournalKey } from "../tables/journal-key.ts";
import { SequenceNumbers } from "../tables/sequence-numbers.ts";
import { DeltaApplier } from "./apply.ts";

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

  /** Replays the deltas that an earlier process left in the journal. @throws NodeError, SQLite and system errors */
  constructor({ db, sql, history, sizes, total, journal, journalKey, wal, pace, file, onFull }: TransactionParts) {
    this.#db = db;
    this.sql = sql;
    this.#history = history;
    this.#sizes = sizes;
    this.#journal = journal;
    this.#journalKey = journalKey;
    this.#wal = wal;
    this.#pace = pace;
    this.#file = file;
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

  /** Call before each change. It continues an open transaction. */
  begin(): void {
    this.#sizes.invalidate();
    this.#history.invalidate();
    if (this.#isOpen) return;
    this.#wasBegun = true;
    this.#wal.fitToDisk();
    this.sql.begin.run();
    this.#isOpen = true;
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
    } catch {
      this.tryRebuild();
    }
  }

  /** Writes all deferred records, and rebuilds a lost transaction. @throws NodeError */
  checkReadable(): void {
    if (!this.#isLost) this.writeOrRebuild(() => this.applier.settle());
    if (!this.#isLost) return;
    try {
      this.#rebuild();
    } catch (error) {
      throw toNodeError(error);
    }
  }

  tryRebuild(): void {
    try {
      this.#rebuild();
    } catch {
      // isLost stays set, and the next request retries.
    }
  }

  /** @throws with `isLost` set */
  #rebuild(): void {
    this.#isLost = true;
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
    this.#history.reload();
    this.drops.reload();
    const entries = this.#journal.entriesAfter(this.#committedSeq);
    if (entries.length > 0) this.begin();
    for (const entry of entries) this.replay(entry);
    this.#isLost = false;
  }

  /** The caller must sync the WAL next. @throws SQLite errors, with the transaction open again */
  commit(): void {
    // Entries that the log may still reject must not reach the database.
    if (this.#journal.unsettled !== null) throw new NodeError("shutting_down", "the shared log has not accepted all deltas yet");
    this.#wal.endBackground();
    try {
      this.begin();
      this.applier.settle();
      if (this.numbers.reserve() && this.#journalKey !== null) storeJournalKey(this.sql, this.#journalKey);
      this.sql.setMeta.run("lastSeq", this.#lastSeq);
      this.sql.setMeta.run("inodes", this.applier.inodes);
      this.sql.setMeta.run("bytes", this.applier.total.bytes);
      const fileBytes = this.#file.allocate();
      this.sql.commit.run();
      this.#file.committed(fileBytes);
      this.numbers.committed();
      this.#wal.committed();
    } catch (error) {
      this.#pace.failed(error);
      if (toNodeError(error).code === "no_space") this.#makeSpace();
      this.tryRebuild();
      throw error;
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
