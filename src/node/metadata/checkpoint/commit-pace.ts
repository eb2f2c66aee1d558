/** Decides when to commit the open transaction, from its size, its age and the last failure. */
import { byteText } from "#common/protocol/codec/byte-text.ts";
import { APPENDED_RECORD_MAX_BYTES } from "#common/protocol/limits.ts";
import { toNodeError } from "../tables/errors.ts";
import { ROW_WAL_BYTES } from "./wal.ts";

/**
 * A transaction is committed at this many deltas, rows or bytes: about 20 ms of work for the commit, and again for a replay. The byte limit
 * is below one delta's 3 MiB, because two such deltas would stall all tenants twice as long.
 */
const COMMIT_DELTAS = 4_096;
const COMMIT_ROWS = 16_384;
const COMMIT_JOURNAL_BYTES = 2 * 1024 * 1024;
/** The disk's free space does not show an open transaction, so it must stay small compared with that. */
const COMMIT_WAL_PART = 1 / 8;
/** A transaction is also committed after this idle time, or at this age. */
const COMMIT_IDLE_MS = 50;
const COMMIT_AGE_MS = 1_000;
/** Delay before a failed commit is retried. Each failure costs a replay. */
const COMMIT_RETRY_MS = 1_000;

export class CommitPace {
  #openedMs = 0;
  #writtenMs = 0;
  #deltas = 0;
  #rows = 0;
  /** Keys of records with appends. A commit rewrites them whole, however small their journal entries are. */
  readonly #appended = new Set<string>();
  #failedMs = Number.NEGATIVE_INFINITY;
  #error: unknown = null;

  /** A transaction has begun. */
  opened(): void {
    this.#openedMs = performance.now();
    this.#deltas = 0;
    this.#rows = 0;
    this.#appended.clear();
  }

  /** Counts a delta that changes `rows` rows. */
  count(rows: number): void {
    this.#deltas++;
    this.#rows += rows;
  }

  /** Counts an append. @returns an upper bound on the bytes that it adds to the commit */
  countAppend(key: Uint8Array): number {
    const before = this.#appended.size;
    return (this.#appended.add(byteText(key)).size - before) * APPENDED_RECORD_MAX_BYTES;
  }

  /** A batch of deltas was written and is being acknowledged. */
  written(): void {
    this.#writtenMs = performance.now();
  }

  failed(error: unknown): void {
    this.#failedMs = performance.now();
    this.#error = error;
  }

  /** The time since the last write. */
  get idleMs(): number {
    return performance.now() - this.#writtenMs;
  }

  /** Whether the transaction is full. `walBytes` is the bound of the WAL, which is lower on a nearly full disk. */
  isFull(journalBytes: number, walBytes: number): boolean {
    const bytes = journalBytes + this.#appended.size * APPENDED_RECORD_MAX_BYTES;
    if (this.#rows * ROW_WAL_BYTES >= walBytes || bytes >= walBytes * COMMIT_WAL_PART) return true;
    return this.#deltas >= COMMIT_DELTAS || this.#rows >= COMMIT_ROWS || bytes >= COMMIT_JOURNAL_BYTES;
  }

  get isDue(): boolean {
    return this.idleMs >= COMMIT_IDLE_MS || performance.now() - this.#openedMs >= COMMIT_AGE_MS;
  }

  get mayTry(): boolean {
    return performance.now() - this.#failedMs >= COMMIT_RETRY_MS;
  }

  /** @throws NodeError with the last failure, while it is too early to try again */
  checkMayTry(): void {
    if (!this.mayTry) throw toNodeError(this.#error);
  }
}
