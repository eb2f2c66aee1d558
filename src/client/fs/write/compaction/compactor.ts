/**
 * Frees dead bytes: those that were overwritten or cut off, but stay stored because their chunk has live ones. It copies the live bytes into
 * new chunks, in the background and in deltas of its own, so no write depends on it. One per mount.
 *
 * This file decides when. A file is examined soon after its last close, and while it is open whenever many bytes have died. A file in which
 * none have died is never examined, and one that other mounts are writing as rarely as its bound allows.
 *
 *   file-compaction.ts, file-copier.ts    the steps for one file
 *   survey.ts, selection.ts               the live bytes of each chunk, and the chunks that are worth a copy
 *   scattered.ts, ordering.ts             the bytes that `kiseki compact` also puts in file order
 *   copy-pieces.ts                        the new chunks
 *   relocation.ts, commit-relocation.ts   the new records
 */
import { withTimeout } from "#common/async/timeout.ts";
import type { Logger } from "#common/log.ts";
import { MIB } from "#common/protocol/limits.ts";
import type { Inode } from "../../inodes/inode.ts";
import type { NamespaceCache } from "../../inodes/namespace.ts";
import { FsError, isOutOfSpace } from "../../posix/errno.ts";
import { FileType } from "../../records/inode-record.ts";
import { SPARE_POLL_MS, SpareLoans } from "../../space/spare-loans.ts";
import { type CompactionResult, FileCompaction } from "./file-compaction.ts";
import type { CompactionTools } from "./file-copier.ts";
import { sparseChunks } from "./selection.ts";
import { surveyCached } from "./survey.ts";

/** An open file is examined when this many bytes have died, plus this part of its live bytes, which pays for reading its records. */
const BUSY_DEAD_BYTES = 2 * MIB;
const BUSY_DEAD_PART = 1 / 8;
/**
 * A file that other mounts write is examined when this many bytes have died, plus all of its live bytes: each writer may copy those at the
 * same time.
 */
const SHARED_DEAD_BYTES = 8 * MIB;
/** A closed file is examined this long after its last change, because many applications reopen it at once. Plus 1 s for each 16 GiB. */
const QUIET_MS = 500;
const QUIET_BYTES_PER_MS = 16 * MIB;
/**
 * A closed file that other mounts may be writing is examined this much later. It is also the wait after a failure, which doubles each time:
 * 11 hours in all.
 */
const RETRY_MS = 5_000;
const FAILURES_MAX = 13;
/** Running several at once hides the latency of many small compactions. Each has one chunk in memory. */
const FILES_AT_ONCE = 4;
/** How long an unmount, or a write that has no space, waits for compactions. */
const FINISH_TIMEOUT_MS = 10_000;
/** How long a write that has no space waits for background work, of any client, to return its space. */
const RECALL_TIMEOUT_MS = 45_000;

/** A file in which bytes have died since it was last examined. It may be evicted, so this has no Inode. */
interface Candidate {
  readonly namespace: NamespaceCache;
  readonly number: number;
  readonly fileId: Inode["fileId"];
  deadBytes: number;
  /** The file's generation as last seen. */
  generation: number;
  /** The performance.now() from which the file counts as quiet. */
  quietAtMs: number;
  retryAtMs: number;
  failures: number;
}

export class Compactor {
  readonly #tools: CompactionTools;
  readonly #log: Logger;
  readonly #stop = new AbortController();
  /**
   * The candidates. This map, `#due` and `#running` are keyed by the mount's inode number. `#due` has candidates that wait for their turn.
   */
  readonly #candidates = new Map<number, Candidate>();
  readonly #due = new Set<number>();
  readonly #running = new Map<number, Promise<void>>();

  constructor(tools: Omit<CompactionTools, "stop" | "loans">, log: Logger) {
    this.#tools = { ...tools, stop: this.#stop.signal, loans: new SpareLoans(tools.calls) };
    this.#log = log;
  }

  /** Call it after a commit that has put `addedBytes` into a file. As far as the file has not grown by them, bytes have died. */
  changed(namespace: NamespaceCache, inode: Inode, allocatedBefore: number, addedBytes = 0): void {
    const { ino, number, fileId } = inode;
    const { allocated, generation } = inode.stored;
    const deadBytes = addedBytes - (allocated - allocatedBefore);
    if (deadBytes <= 0 || allocated === 0) return;
    const candidate = this.#candidates.getOrInsertComputed(ino, () => {
      return { namespace, number, fileId, deadBytes: 0, generation, quietAtMs: 0, retryAtMs: 0, failures: 0 };
    });
    candidate.deadBytes += deadBytes;
    candidate.generation = generation;
    candidate.quietAtMs = performance.now() + QUIET_MS + allocated / QUIET_BYTES_PER_MS;
    if (isDue(candidate)) this.#due.add(ino);
    this.#startNext();
  }

  /** Starts the compactions that are due. Call it every second. */
  startDue(): void {
    for (const [ino, candidate] of this.#candidates) if (isDue(candidate)) this.#due.add(ino);
    this.#startNext();
  }

  /** Compacts a file for `kiseki compact`. See FileCompaction.run. */
  async compact(
    namespace: NamespaceCache,
    inode: Inode,
    onStep?: (done: number, total: number) => Promise<void>,
  ): Promise<CompactionResult> {
    await this.#running.get(inode.ino);
    return await new FileCompaction(this.#tools, namespace, inode.number).run("thorough", onStep);
  }

  /** Examines the candidates now, as before an unmount. Returns whether there were any. Never rejects. */
  async finish(): Promise<boolean> {
    for (const [ino, candidate] of this.#candidates) {
      const { namespace, number } = candidate;
      if (mayStart(candidate) && (isLeased(candidate) || !namespace.peek(number)?.openCount)) this.#due.add(ino);
    }
    this.#startNext();
    if (this.#running.size === 0) return false;
    const endMs = performance.now() + FINISH_TIMEOUT_MS;
    while (this.#running.size > 0 && performance.now() < endMs)
      await withTimeout(Promise.race(this.#running.values()), endMs - performance.now());
    return true;
  }

  /** Runs a call that needs space, and repeats it while background work has taken some, or compaction may free some. @throws its errors */
  async yieldSpace(namespace: NamespaceCache, obtain: () => Promise<void>, beforeWait?: () => void): Promise<void> {
    let endMs: number | null = null;
    for (let isLast = false; ;) {
      try {
        return await obtain();
      } catch (error) {
        if (isLast || !isOutOfSpace(error)) throw error;
        beforeWait?.();
        const hasCompacted = endMs === null && (await this.finish());
        endMs ??= performance.now() + RECALL_TIMEOUT_MS;
        if (hasCompacted) continue;
        // The space may have come back just after the refusal, so one more attempt follows in any case.
        isLast = performance.now() >= endMs || !(await this.#tools.loans.recall(namespace.shard.name, error.code === "EDQUOT"));
        if (!isLast) await Bun.sleep(SPARE_POLL_MS);
      }
    }
  }

  close(): void {
    this.#stop.abort(new FsError("EINTR"));
  }

  #startNext(): void {
    for (const ino of this.#due) {
      if (this.#running.size >= FILES_AT_ONCE || this.#stop.signal.aborted) return;
      if (this.#running.has(ino)) continue;
      const candidate = this.#candidates.get(ino) as Candidate;
      this.#due.delete(ino);
      this.#candidates.delete(ino);
      const running = this.#examine(candidate)
        .catch((error: unknown) => this.#failed(ino, candidate, error))
        .finally(() => {
          this.#running.delete(ino);
          this.#startNext();
        });
      this.#running.set(ino, running);
    }
  }

  async #examine(candidate: Candidate): Promise<void> {
    const { namespace, number, fileId, generation } = candidate;
    const inode = namespace.peek(number);
    // An outdated cache will do: a mount that has changed the file since examines it too.
    const cached = inode === undefined ? null : surveyCached(inode);
    if (inode?.isFreed === true || (cached !== null && sparseChunks(cached, "bounded").length === 0)) return;
    const disturbsWriters = isOverdue(candidate);
    // After a failure, as many bytes must die again.
    if (disturbsWriters) candidate.deadBytes = 0;
    else if (!isLeased(candidate)) {
      // Without a lease, which the next flush of another mount would have to recall.
      const loaded = await namespace.shard.inode(
        number,
        { lease: false, region0MaxBytes: 0 },
        { type: FileType.REGULAR, parent: 0, fileId },
      );
      if (loaded === null) return;
      candidate.generation = loaded.attributes.generation;
      if (candidate.generation !== generation) throw new FsError("EBUSY");
    }
    await new FileCompaction(this.#tools, namespace, number, disturbsWriters).run("bounded");
  }

  #failed(ino: number, { failures, ...failed }: Candidate, error: unknown): void {
    const isLast = failures >= FAILURES_MAX || !(error instanceof FsError);
    if (isLast) this.#log.warn({ ino, err: error }, "could not free a file's overwritten bytes; run kiseki compact on it later");
    else {
      this.#log.debug({ ino, err: error }, "the compaction of a file is postponed");
      const retryAtMs = performance.now() + RETRY_MS * 2 ** failures;
      const newer = this.#candidates.get(ino);
      const deadBytes = failed.deadBytes + (newer?.deadBytes ?? 0);
      this.#candidates.set(ino, { ...(newer ?? failed), deadBytes, retryAtMs, failures: failures + 1 });
      this.#due.delete(ino);
    }
  }
}

function mayStart({ namespace, retryAtMs }: Candidate): boolean {
  return performance.now() >= retryAtMs && namespace.isConnected && !namespace.isInOutage;
}

/** The node leases no inode in which another mount may write. */
function isLeased({ namespace, number }: Candidate): boolean {
  const inode = namespace.peek(number);
  return inode !== undefined && namespace.isCurrent(inode);
}

/** Other mounts may never stop writing the file. */
function isOverdue({ namespace, number, deadBytes }: Candidate): boolean {
  const inode = namespace.peek(number);
  return inode !== undefined && namespace.leasesHold() && deadBytes >= SHARED_DEAD_BYTES + inode.stored.allocated;
}

function isDue(candidate: Candidate): boolean {
  const { namespace, number, deadBytes, quietAtMs } = candidate;
  const nowMs = performance.now();
  if (isOverdue(candidate)) return true;
  if (!mayStart(candidate)) return false;
  const inode = namespace.peek(number);
  const isClosed = inode === undefined || inode.openCount === 0;
  if (inode === undefined || !namespace.isCurrent(inode)) return isClosed && nowMs >= quietAtMs + RETRY_MS;
  return (isClosed && nowMs >= quietAtMs) || deadBytes >= BUSY_DEAD_BYTES + inode.stored.allocated * BUSY_DEAD_PART;
}
