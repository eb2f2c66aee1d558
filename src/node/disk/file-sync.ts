/**
 * Syncs a file. If the last sync was fast, the next runs inline, which costs less than the two wake-ups of the thread pool. Slow syncs, and
 * those concurrent with a large write, go to the pool. Requests that arrive during a sync share the next one.
 *
 * A failure is sticky until forget(). The kernel reports a writeback error once and marks the pages clean, so the next fdatasync succeeds
 * (Linux, Documentation/filesystems/vfs.rst, "Handling errors during writeback").
 *
 * Closing any descriptor of a file drops the process's locks on it (fcntl(2)). A second descriptor on a WAL is safe, because SQLite locks
 * only the database file.
 */
import { closeSync, fdatasync, fdatasyncSync, fsync, fsyncSync } from "node:fs";
import { nodeCounts } from "#node/health/node-counts.ts";

/** If a sync takes at most this long, including the thread pool's overhead, the next one runs inline. */
const AT_ONCE_MAX_MS = 0.5;

function countSync(ms: number, error: unknown): void {
  nodeCounts.syncs.observe(ms);
  if (error !== null) nodeCounts.syncFailures++;
}

/** Large writes in flight. */
let writes = 0;

/** Disables inline syncs while `work` writes to the disk, because they could become slow and stall the event loop. */
export async function whileWriting(work: () => Promise<void>): Promise<void> {
  writes++;
  try {
    await work();
  } finally {
    writes--;
  }
}

/** Owns the descriptor that it is given. */
export class FileSync {
  readonly fd: number;
  readonly #system: typeof fdatasync;
  readonly #systemSync: typeof fdatasyncSync;
  #lastMs = Number.POSITIVE_INFINITY;
  #running: Promise<void> | null = null;
  #next: Promise<void> | null = null;
  #failure: Error | null = null;
  #closed = false;
  /** The next sync has much data to write. */
  #isLong = false;

  /** `whole` selects fsync, which directories need. */
  constructor(fd: number, whole = false) {
    this.fd = fd;
    this.#system = whole ? fsync : fdatasync;
    this.#systemSync = whole ? fsyncSync : fdatasyncSync;
  }

  /**
   * Resolves when all earlier writes are durable. `isLong` announces much unsynced data.
   * @throws the system error of any sync since forget(), or Error if the file is closed
   */
  sync(isLong = false): Promise<void> {
    this.#isLong ||= isLong;
    if (this.#closed) return Promise.reject(new Error("the file is closed"));
    if (this.#running === null) return this.#start();
    // The running sync may have started before the caller's write.
    this.#next ??= this.#running.then(
      () => this.#start(),
      () => this.#start(),
    );
    return this.#next;
  }

  #start(): Promise<void> {
    this.#next = null;
    if (this.#failure !== null) {
      if (this.#closed) closeSync(this.fd);
      return Promise.reject(this.#failure);
    }
    const startedMs = performance.now();
    const isLong = this.#isLong;
    this.#isLong = false;
    if (this.#lastMs <= AT_ONCE_MAX_MS && writes === 0 && !isLong) return this.#atOnce(startedMs);
    if (isLong) writes++;
    const running = new Promise<void>((resolve, reject) => {
      this.#system(this.fd, (error) => {
        if (isLong) writes--;
        this.#lastMs = performance.now() - startedMs;
        countSync(this.#lastMs, error);
        if (this.#running === running) this.#running = null;
        if (error) this.#failure ??= error;
        if (this.#failure === null) resolve();
        else reject(this.#failure);
        if (this.#closed && this.#running === null && this.#next === null) closeSync(this.fd);
      });
    });
    this.#running = running;
    return running;
  }

  #atOnce(startedMs: number): Promise<void> {
    this.#running = null;
    let failure: unknown = null;
    try {
      this.#systemSync(this.fd);
      return Promise.resolve();
    } catch (error) {
      failure = error;
      this.#failure = error instanceof Error ? error : new Error(String(error));
      return Promise.reject(this.#failure);
    } finally {
      this.#lastMs = performance.now() - startedMs;
      countSync(this.#lastMs, failure);
      if (this.#closed) closeSync(this.fd);
    }
  }

  /** Whether a sync has failed since forget(). */
  get failed(): boolean {
    return this.#failure !== null;
  }

  /** Clears the failure. Call it once the earlier writes have been repeated or are obsolete. */
  forget(): void {
    this.#failure = null;
  }

  /** Closes the descriptor after any running sync. */
  close(): void {
    if (this.#closed) return;
    this.#closed = true;
    if (this.#running === null) closeSync(this.fd);
  }
}
