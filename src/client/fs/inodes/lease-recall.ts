/**
 * Invalidates a namespace's cache, and the kernel's copy of it, when leases end: the node recalls them, their inodes are evicted, the
 * connection is lost, or the node rolls back.
 */

import { setImmediate as nextTurn } from "node:timers/promises";
import { withTimeout } from "#common/async/timeout.ts";
import { discard } from "#common/discard.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import { FsError } from "../posix/errno.ts";
import type { KernelCache } from "../posix/vfs.ts";
import type { FileHolds, HeldNamespace } from "./file-holds.ts";
import type { Inode } from "./inode.ts";
import type { InodeTable } from "./inode-table.ts";
import { ReclaimedFiles } from "./reclaimed-files.ts";
import type { RemovedInodes } from "./removed-inodes.ts";
import type { WriteOrder } from "./write-order.ts";

/** How often a change that waits for a recall checks whether it must yield. */
const RECALL_POLL_MS = 1;
/** Fails a call that must yield to another mount's change. It has had no effect, and the kernel repeats it. */
export const MUST_YIELD = new FsError("ESTALE");

/** Implemented by NamespaceCache. */
interface InodeCache extends HeldNamespace {
  readonly holds: FileHolds | null;
  readonly order: WriteOrder;
  readonly kernel: KernelCache | null;
  fetchAgain(number: number): Promise<Inode>;
  leasesHold(): boolean;
  mountIno(number: number): number;
  invalidate(inode: Inode): void;
}

export class LeaseRecall {
  readonly reclaimed = new ReclaimedFiles();
  readonly #cache: InodeCache;
  readonly #table: InodeTable;
  readonly #removed: RemovedInodes;
  /** Recalls in progress. */
  readonly #running = new Map<readonly number[], Promise<void>>();
  /**
   * Recalls that came after the leases had expired, and have invalidated nothing yet. The node may no longer wait for them, so a response
   * that follows them must not make the cache valid again.
   */
  overdue = 0;
  /** When another mount last needed one of this namespace's leases, by performance.now(). */
  neededAtMs = Number.NEGATIVE_INFINITY;

  constructor(cache: InodeCache, table: InodeTable, removed: RemovedInodes) {
    this.#cache = cache;
    this.#table = table;
    this.#removed = removed;
  }

  /** Handles a recall. Resolves when neither this cache nor the kernel uses the old state of these inodes. */
  async recall(numbers: readonly number[], isReclaim = false): Promise<void> {
    if (!isReclaim) this.neededAtMs = performance.now();
    const done = this.#invalidate(numbers, isReclaim);
    this.#running.set(numbers, done);
    try {
      await done;
    } finally {
      this.#running.delete(numbers);
    }
  }

  async #invalidate(numbers: readonly number[], isReclaim: boolean): Promise<void> {
    this.#cache.shard.recalled(numbers);
    this.#cache.order.changed(numbers);
    // A later response can already show a renamed file under its new name, while a call still has the old one (fuse/ops/rename-race.ts).
    if (!isReclaim) for (const number of numbers) void this.#cache.kernel?.endNames(this.#cache.mountIno(number));
    const isOverdue = !this.#cache.leasesHold();
    if (isOverdue) this.overdue++;
    // Let the responses that arrived before the recall be processed first, because they are older.
    await nextTurn();
    if (isOverdue) this.overdue--;
    const waits: Promise<void>[] = [];
    const inodes = numbers.flatMap((number) => this.#table.get(number) ?? []);
    this.reclaimed.recalled(inodes, isReclaim);
    for (const number of numbers) {
      const inode = this.#table.get(number);
      const mayRenew = isReclaim && inode !== undefined && this.#mayRenew(inode);
      inode?.markStale();
      const ino = this.#cache.mountIno(number);
      if (mayRenew) waits.push(this.#renew(inode));
      else if (this.#cache.kernel !== null) waits.push(this.#cache.kernel.invalidateInode(ino), this.#cache.kernel.endNames(ino));
    }
    await Promise.all([this.#cache.holds?.recalled(this.#cache, numbers), ...waits.map((wait) => wait.catch(discard))]);
  }

  #mayRenew(inode: Inode): boolean {
    // The fetch would first send the file's batch, which the node refuses until the recall has its response.
    if (!inode.isLeased || this.#cache.shard.isUnsent(inode.number)) return false;
    // The node spares a file once it knows that it is open. If it reclaims that lease all the same, it has no other choice.
    return this.#cache.holds?.isHeldByLease(inode) === true;
  }

  /** Leases an open file again after a reclaim. The kernel keeps its pages only if that succeeds, and the file has not changed. */
  async #renew(inode: Inode): Promise<void> {
    const { version } = inode;
    await this.#cache.fetchAgain(inode.number).catch(discard);
    if (!inode.isLeased || inode.isStale || inode.version !== version) await this.#cache.kernel?.invalidateInode(inode.ino);
  }

  /**
   * The node refuses our change to these inodes until another mount's earlier change completes. That can deadlock: the other change waits
   * for this client's recall, the recall for the kernel, and the kernel for our call. `mayFail`: the call has no reply yet.
   * @throws MUST_YIELD
   */
  async awaitRecalls(numbers: readonly number[], mayFail: boolean): Promise<void> {
    const blocking = (): Promise<void> | undefined =>
      this.#running.entries().find(([recalled]) => numbers.some((number) => recalled.includes(number)))?.[1];
    const inos = numbers.map((number) => this.#cache.mountIno(number));
    for (let recall = blocking(); recall !== undefined; recall = blocking()) {
      if (this.#cache.kernel?.yieldTo(inos, mayFail) === true) throw MUST_YIELD;
      // Not the timer alone: the request loop lets timers be some milliseconds late (client/fuse/loop/reactor.ts).
      await withTimeout(recall, RECALL_POLL_MS);
    }
  }

  /** Releases the leases of evicted inodes. Invalidates the kernel's names first, because no recall will cover them afterwards. */
  async release(numbers: readonly number[]): Promise<void> {
    for (const number of numbers) this.#cache.kernel?.endLeasedAttributes?.(this.#cache.mountIno(number));
    await Promise.all([
      this.#flushBatches(numbers),
      ...numbers.map((number) => this.#cache.kernel?.endNames(this.#cache.mountIno(number))),
    ]);
    // Some may have been fetched meanwhile.
    this.#cache.shard.releaseLeases(numbers.filter((number) => this.#table.get(number) === undefined));
  }

  /** A staged dataset came or went. It may be far larger than this cache, so its inodes are given as a predicate. */
  datasetChanged(contains: (number: number) => boolean): void {
    this.#cache.shard.recalledAll();
    this.stateChanged(Array.from(this.#table.values(), ({ number }) => number).filter(contains));
  }

  /** Invalidates inodes that enter or leave a staged dataset, because later responses may show another state. */
  stateChanged(numbers: readonly number[]): void {
    this.#cache.shard.recalled(numbers);
    // For an uncached inode the kernel drops its pages at the next open, and its attributes expire.
    for (const number of numbers) {
      const inode = this.#table.get(number);
      if (inode === undefined) continue;
      inode.markStale();
      this.#cache.invalidate(inode);
      this.#cache.kernel?.endNames(inode.ino).catch(discard);
    }
  }

  /** Another mount needs these exclusively leased inodes. Resolves when the node has their batches, and knows their dirty ranges. */
  async share(numbers: readonly number[]): Promise<void> {
    this.neededAtMs = performance.now();
    await Promise.all([this.#flushBatches(numbers), this.#cache.order.share(numbers)]);
  }

  async #flushBatches(numbers: readonly number[]): Promise<void> {
    // A failed flush is reported to this mount's applications, now or later.
    await this.#cache.shard.giveUpExclusive(numbers).catch(discard);
  }

  /** Call it after a reconnect: recalls may have been lost. */
  markAllStale(): void {
    this.#cache.shard.recalledAll();
    for (const inode of this.#table.values()) {
      inode.requireRevalidation();
      if (inode.isShared) void this.#cache.kernel?.invalidateAttributes(inode.ino);
      else this.#cache.kernel?.endLeasedAttributes?.(inode.ino);
      // The kernel may serve rewinddir(3) from its cached listing.
      if (inode.openCount > 0 && inode.isDirectory) this.#cache.invalidate(inode);
      if (inode.openCount > 0 && inode.isRegular && !inode.isOrphan) void this.#revalidatePages(inode);
    }
    this.#cache.kernel?.endAllNames();
  }

  /** Reads of cached pages never come here. The fetch invalidates them if the file has changed, and renews its lease. */
  async #revalidatePages(inode: Inode): Promise<void> {
    const fetched = await this.#cache.fetch(inode.number).catch(discard);
    if (fetched === undefined || fetched.isShared) this.#cache.invalidate(inode);
  }

  /**
   * The node has lost the deltas after `survivedSeq`, so any cached state may be invalid. Dirty bytes stay and are written over the
   * surviving state. Returns the files that lost changes of this client, whose dirty bytes the caller must discard.
   */
  tailLost(survivedSeq: number): Inode[] {
    for (const inode of this.#table.values()) inode.tailLost(survivedSeq);
    this.wipe().catch(discard);
    return [...this.#table.values()].filter(({ isWriteLost }) => isWriteLost);
  }

  /**
   * Drops all clean state, here and in the kernel. Dirty bytes stay, as they have no other copy. Resolves when the kernel has dropped its
   * caches.
   */
  async wipe(): Promise<void> {
    this.#cache.shard.recalledAll();
    this.#removed.clear();
    const waits: Promise<void>[] = [];
    for (const inode of this.#table.values()) {
      if (this.#cache.kernel !== null) {
        for (const [name] of inode.cachedDirectory?.everKnown() ?? []) waits.push(this.#cache.kernel.invalidateEntry(inode.ino, name));
        waits.push(this.#cache.kernel.invalidateInode(inode.ino));
      }
      inode.wipe();
      if (!inode.isPinned && inode.number !== ROOT_INO) this.#table.drop(inode.number);
    }
    await Promise.all(waits.map((wait) => wait.catch(discard)));
    this.#cache.kernel?.forgetRequests();
  }
}
