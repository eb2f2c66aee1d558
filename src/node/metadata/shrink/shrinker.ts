/**
 * Returns the unused pages of a shard's database to the disk, in short steps between the tenant's requests.
 *
 * SQLite's incremental vacuum moves the file's last pages into unused ones, and cuts the file. A database from before release 0.6.0 lacks
 * the page map for that until rewrite.ts has treated it. It reuses its unused pages, and only its WAL and journal are cut.
 *
 * None of this changes a record, so nothing is journaled, and each replica shrinks by itself.
 */
import type { Database } from "bun:sqlite";
import { pause } from "#common/async/pause.ts";
import { discard } from "#common/discard.ts";
import { MIB } from "#common/protocol/limits.ts";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import type { DatabaseFile } from "../checkpoint/database-file.ts";
import type { ShardWal } from "../checkpoint/wal.ts";
import { toNodeError } from "../tables/errors.ts";

/** Less unused space than this is not worth a checkpoint. */
export const UNUSED_MIN_BYTES = MIB;
/** New records often reuse the pages within this time. It also exceeds the delay after a failed commit, whose retry must come first. */
const DELAY_MS = 1_500;
/** Limits of a step, which blocks the event loop, and the pause after it. */
const STEP_BYTES = 2 * MIB;
const STEP_MS = 5;
const PAUSE_MS = 10;
/** A step looks at the clock after this many pages. */
const PAGES_AT_ONCE = 16;
/** SQLite searches the list of unused pages for each one that it cuts off. Without a bound on that list, the time would be quadratic. */
const BACKLOG_MAX_BYTES = 128 * MIB;
/** Above BACKLOG_MAX_BYTES, this part of each step shortens the list, and the rest makes way for further deletions. */
const CATCH_UP_PART = 1 / 4;
/** No deletion waits longer for the steps, because other changes queue behind it. */
const HOLD_MAX_MS = 250;

interface ShrinkerParts {
  readonly db: Database;
  readonly file: DatabaseFile;
  readonly wal: ShardWal;
  /** Runs `work` in the transaction, and resolves after its commit and any checkpoint that is due. */
  readonly commit: (work: () => void) => Promise<void>;
  /** Cuts the journal's files to the entries that are needed. */
  readonly trimJournal: () => void;
  readonly onFailure: (error: unknown) => void;
}

export class Shrinker {
  readonly #parts: ShrinkerParts;
  readonly #stopping = new AbortController();
  #running: Promise<void> | null = null;
  /** The unused bytes after the last run, for a database that cannot shrink. */
  #remainingBytes: number;
  /** The unused bytes that deletions may leave without waiting; null unless the file is being cut. */
  #backlogBytes: number | null = null;
  #heldSinceMs: number | null = null;

  constructor(parts: ShrinkerParts) {
    this.#parts = parts;
    this.#remainingBytes = parts.file.canShrink ? 0 : parts.file.unusedBytes;
  }

  get isRunning(): boolean {
    return this.#running !== null;
  }

  /** Starts if there is space to return. Call after each commit. */
  wake(): void {
    if (this.#running !== null || this.#stopping.signal.aborted) return;
    try {
      if (!this.#isDue()) return;
    } catch (error) {
      // The database cannot be read, which requests report.
      discard(error);
      return;
    }
    this.#running = this.#run()
      .catch((error: unknown) => this.#failed(error))
      .then(() => {
        this.#running = null;
        this.wake();
      });
  }

  /** Only a full disk is worth a retry before the shard is reopened. */
  #failed(error: unknown): void {
    const { code } = toNodeError(error);
    if (code === "no_space" || this.#stopping.signal.aborted) return;
    this.#stopping.abort();
    if (code !== "shutting_down") this.#parts.onFailure(error);
  }

  /** Whether deletions have outrun the steps. The next ones should then wait, and ask again. @throws SQLite errors */
  holdsDeletions(): boolean {
    const nowMs = performance.now();
    if (this.#isBehind) {
      this.#heldSinceMs ??= nowMs;
      if (nowMs - this.#heldSinceMs < HOLD_MAX_MS) return true;
      this.#backlogBytes = this.#parts.file.unusedBytes;
    }
    this.#heldSinceMs = null;
    return false;
  }

  get #isBehind(): boolean {
    return this.#backlogBytes !== null && !this.#parts.wal.isHeld && this.#parts.file.unusedBytes > this.#backlogBytes;
  }

  #isDue(): boolean {
    const { unusedBytes } = this.#parts.file;
    this.#remainingBytes = Math.min(this.#remainingBytes, unusedBytes);
    return unusedBytes - this.#remainingBytes >= UNUSED_MIN_BYTES;
  }

  async #run(): Promise<void> {
    const { file, wal, commit, trimJournal } = this.#parts;
    await this.#pause(DELAY_MS);
    if (!this.#isDue()) return;
    const remainingBytes = file.canShrink ? 0 : file.unusedBytes;
    if (file.canShrink) await this.#cut();
    await commit(() => wal.requestCheckpoint());
    await commit(() => wal.trimAtCommit());
    trimJournal();
    this.#remainingBytes = remainingBytes;
  }

  /** Pauses, and also waits for a backup: without checkpoints, each step would only add to the WAL. */
  async #pause(ms: number): Promise<void> {
    const stop = this.#stopping.signal;
    await pause(ms, stop);
    while (this.#parts.wal.isHeld && !stop.aborted) await pause(DELAY_MS, stop);
    stop.throwIfAborted();
  }

  async #cut(): Promise<void> {
    try {
      for (let isDone = false; !isDone; await this.#pause(this.#isBehind ? 0 : PAUSE_MS)) {
        await this.#parts.commit(() => {
          isDone = this.#cutStep();
        });
      }
    } finally {
      this.#backlogBytes = null;
    }
  }

  /** Cuts unused pages off the file. Returns true if no unused page is left. */
  #cutStep(): boolean {
    const { db, file, wal } = this.#parts;
    const endMs = performance.now() + STEP_MS;
    let bytes = 0;
    do {
      db.run(`PRAGMA incremental_vacuum(${PAGES_AT_ONCE})`);
      wal.count(PAGES_AT_ONCE, 0);
      bytes += PAGES_AT_ONCE * PAGE_BYTES;
    } while (bytes < Math.min(STEP_BYTES, wal.maxBytes / 2) && performance.now() < endMs && file.unusedBytes > 0);
    const { unusedBytes } = file;
    this.#backlogBytes = Math.max(BACKLOG_MAX_BYTES, (this.#backlogBytes ?? unusedBytes) - bytes * CATCH_UP_PART);
    return unusedBytes === 0;
  }

  /** Resolves after the current step. */
  async stop(): Promise<void> {
    this.#stopping.abort();
    await this.#running;
  }
}
