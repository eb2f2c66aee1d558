/** The cache's side of write-behind: ../shard/write-behind.ts reads cached inodes through it, and reports the outcome of each batch. */
import { discard } from "#common/discard.ts";
import type { Counters } from "#common/protocol/messages.ts";
import { type Origin, originOf } from "../shard/origin.ts";
import type { WriteBehindHost } from "../shard/write-behind.ts";
import type { FileHolds, HeldNamespace } from "./file-holds.ts";
import type { InodeTable } from "./inode-table.ts";
import { type KnownInodes, LeaseAhead } from "./lease-ahead.ts";
import type { WriteOrder } from "./write-order.ts";

/** Implemented by NamespaceCache. */
interface InodeCache extends HeldNamespace, KnownInodes {
  readonly holds: FileHolds | null;
  readonly order: WriteOrder;
  leasesHold(): boolean;
}

export class WriteBehindHooks implements WriteBehindHost {
  readonly #cache: InodeCache;
  readonly #table: InodeTable;
  readonly #ahead: LeaseAhead;

  constructor(cache: InodeCache, table: InodeTable) {
    this.#cache = cache;
    this.#table = table;
    this.#ahead = new LeaseAhead(cache);
  }

  likelyNext(numbers: readonly number[]): number[] {
    return this.#ahead.after(numbers);
  }

  leasesHold(): boolean {
    return this.#cache.leasesHold();
  }

  countersOf(number: number): Counters | null {
    return this.#table.get(number)?.counters ?? null;
  }

  originOf(number: number): Origin | null {
    const inode = this.#table.get(number);
    return inode === undefined ? null : originOf(inode);
  }

  settled(numbers: Iterable<number>, provisional: number, seq: number): void {
    for (const number of numbers) this.#table.get(number)?.settled(provisional, seq);
  }

  notLeased(numbers: Iterable<number>): void {
    for (const number of numbers) {
      const inode = this.#table.get(number);
      if (inode?.isOrphan !== false) continue;
      inode.requireRevalidation();
      if (inode.needsFlush || inode.isMappable) Promise.resolve(this.#cache.order.share([number])).catch(discard);
      this.#cache.holds?.secure(this.#cache, inode)?.catch(discard);
    }
  }
}
