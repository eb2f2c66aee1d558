/**
 * Returns the unused pages of a shard's database to the disk, in short steps between the tenant's requests.
 *
 * SQLite's incremental vacuum moves the file's last pages into unused ones, and cuts the file. A database from before release 0.6.0 lacks
 * the page map for that, and gets it only from a rewrite. A small one is rewritten here. A large one keeps its length until rewrite.ts has
 * treated it, and its unused pages become holes, which needs no free space.
 *
 * None of this changes a record, so nothing is journaled, and each replica shrinks by itself.
 */
import type { Database } from "bun:sqlite";
import { fstatSync } from "node:fs";
import { pause } from "#common/async/pause.ts";
import { MIB } from "#common/protocol/limits.ts";
import { punchHole } from "#ffi/libc/libc.ts";
import { allocatedBytes } from "#node/datadir/disk/disk-space.ts";
import type { DatabaseFile } from "../checkpoint/database-file.ts";
import type { ShardWal } from "../checkpoint/wal.ts";
import { canShrink, ENABLE_SHRINKING, PAGE_BYTES } from "../tables/database.ts";
import { toNodeError } from "../tables/errors.ts";
import { FREE_LEAF, readFreePages } from "./free-pages.ts";

/** Less is not worth a checkpoint. */
const UNUSED_MIN_BYTES = MIB;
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
/** Above that bound, this part of each step shortens the list, and the rest makes way for further deletions. */
const CATCH_UP_PART = 1 / 4;
/** No deletion waits longer for the steps, because other changes queue behind it. */
const HOLD_MAX_MS = 250;
/** Rewriting this much data blocks the event loop for about 50 ms, once in a database's life. */
const REWRITE_MAX_BYTES = 8 * MIB;
/** Checkpoints wait while holes are punched, so the WAL grows for this long. */
const PUNCH_ROUND_MS = 5_000;
/** A pass covers all unused pages, so the next one waits until they have grown by this part. */
const PUNCH_AGAIN_PART = 1 / 64;

interface ShrinkerParts {
  readonly db: Database;
  readonly file: DatabaseFile;
  readonly wal: ShardWal;
  /** Runs `work` in the transaction, and resolves after its commit and any checkpoint that is due. */
  readonly commit: (work: () => void) => Promise<void>;
  /** Commits, and then runs `work` outside any transaction. */
  readonly afterCommit: (work: () => void) => Promise<void>;
  /** Cuts the journal's files to the entries that are needed. */
  readonly trimJournal: () => void;
  readonly onFailure: (error: unknown) => void;
}

export class Shrinker {
  readonly #parts: ShrinkerParts;
  readonly #stopping = new AbortController();
  #running: Promise<void> | null = null;
  #canShrink: boolean;
  /** An estimate of the unused bytes that are holes already. */
  #holeBytes: number;
  /** The unused bytes that deletions may leave without waiting; null unless the file is being cut. */
  #backlogBytes: number | null = null;
  #heldSinceMs: number | null = null;

  constructor(parts: ShrinkerParts) {
    this.#parts = parts;
    this.#canShrink = canShrink(parts.db);
    const stats = fstatSync(parts.file.fd);
    this.#holeBytes = Math.max(0, stats.size - allocatedBytes(stats));
  }

  get isRunning(): boolean {
    return this.#running !== null;
  }

  /** Starts if there is space to return. Call after each commit. */
  wake(): void {
    if (this.#running !== null || this.#stopping.signal.aborted) return;
    try {
      if (!this.#isDue()) return;
    } catch {
      // The database cannot be read, which requests report.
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
    this.#holeBytes = Math.min(this.#holeBytes, unusedBytes);
    if (unusedBytes < UNUSED_MIN_BYTES) return false;
    if (this.#canShrink || this.#mayRewrite()) return true;
    return unusedBytes - this.#holeBytes >= Math.max(UNUSED_MIN_BYTES, this.#holeBytes * PUNCH_AGAIN_PART);
  }

  /** The data goes into the WAL, and from there possibly into holes. */
  #mayRewrite(): boolean {
    const { bytes, unusedBytes, diskFreeBytes } = this.#parts.file;
    return bytes - unusedBytes <= Math.min(REWRITE_MAX_BYTES, diskFreeBytes / 2);
  }

  async #run(): Promise<void> {
    const { wal, commit, trimJournal } = this.#parts;
    await this.#pause(DELAY_MS);
    if (!this.#isDue()) return;
    if (this.#canShrink) await this.#cut();
    else if (this.#mayRewrite()) await this.#rewrite();
    else await this.#punch();
    await commit(() => wal.requestCheckpoint());
    await commit(() => wal.trimAtCommit());
    trimJournal();
  }

  /** Also waits for a backup: without checkpoints, each step would only add to the WAL. */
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

  /** True if no unused page is left. */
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

  /** VACUUM keeps the rowids of a table that has an index, on which ../history relies. */
  async #rewrite(): Promise<void> {
    const { db, file, afterCommit } = this.#parts;
    await afterCommit(() => {
      db.run(ENABLE_SHRINKING);
      db.run("VACUUM");
      file.committed(file.bytes);
      this.#canShrink = true;
    });
  }

  async #punch(): Promise<void> {
    const { file, wal, commit } = this.#parts;
    const { unusedBytes } = file;
    for (let next = 0; next !== -1; await this.#pause(PAUSE_MS)) {
      await commit(() => wal.requestCheckpoint());
      using hold = wal.holdCheckpointed();
      if (hold === null) return;
      next = await this.#punchFrom(next, hold.isUnchanged);
    }
    this.#holeBytes = unusedBytes;
  }

  /**
   * A page that a later commit reuses is in the WAL, and reaches the file only with a checkpoint. So the file's own list is valid for as
   * long as the file is unchanged. @returns the index of the page at which to continue; -1 at the end
   */
  async #punchFrom(from: number, isUnchanged: () => boolean): Promise<number> {
    const { fd } = this.#parts.file;
    const stop = this.#stopping.signal;
    const pages = await readFreePages(fd, stop).catch((error: unknown) => (isUnchanged() ? Promise.reject(error) : null));
    if (pages === null || !isUnchanged()) return from;
    const endMs = performance.now() + PUNCH_ROUND_MS;
    let pauseAtMs = performance.now() + STEP_MS;
    let first = pages.indexOf(FREE_LEAF, from);
    while (first !== -1 && isUnchanged() && !stop.aborted && performance.now() < endMs) {
      let count = 1;
      while (pages[first + count] === FREE_LEAF && count * PAGE_BYTES < STEP_BYTES) count++;
      punchHole(fd, first * PAGE_BYTES, count * PAGE_BYTES);
      first = pages.indexOf(FREE_LEAF, first + count);
      if (performance.now() < pauseAtMs) continue;
      await pause(PAUSE_MS, stop);
      pauseAtMs = performance.now() + STEP_MS;
    }
    return first;
  }

  /** Resolves after the current step. */
  async stop(): Promise<void> {
    this.#stopping.abort();
    await this.#running;
  }
}
