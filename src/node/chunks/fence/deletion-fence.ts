/**
 * Keeps a late deletion from removing a chunk that is in use again.
 *
 * Chunks are named by content, so a deleted chunk returns when someone stores the same data. A remote store may execute a deletion long
 * after it was sent: a gateway responds with 504 while the request waits behind it, or the sender dies. Nothing can cancel such a request,
 * and the success of a retry says nothing about it. So the name that it carries is never relied on again:
 *
 * 1. Before the owner sends a deletion, it marks the chunk in a ledger that every later owner reads: a database on a single node
 *    (own-ledger.ts), or etcd (../../cluster/chunks/etcd-ledger.ts).
 * 2. A marked chunk counts as missing, even if its object exists. The owner accepts no reference to it and no receipt for it. Garbage
 *    collection may repeat the deletion.
 * 3. The mark goes when no attempt can execute any more. That is at once if the store has confirmed or clearly refused each attempt, and
 *    never if an outcome is unknown or the owner has died. Each kind of store reports this time; for S3, see lateMsOf.
 * 4. An upload of a marked chunk replaces the mark by a new name, ID-1, then ID-2 and so on. Numbers only increase, so a deletion of a former
 *    name is harmless. A sweep removes any object that is left under one.
 * 5. A chunk server stores chunks without the owner's locks. Its receipt counts only if it had seen the ledger's revision at the end of the
 *    chunk's last deletion, and at the start of this owner. Otherwise the owner checks the store.
 * 6. The ledger can be lost with the metadata. So each batch also leaves a notice in the store itself while it has marks
 *    (deletion-notices.ts), and a recovery rebuilds the names from the notices and a listing (recover-names.ts).
 *
 * A late upload needs no fence: it has the same bytes, and a sweep removes it if they are no longer used. One fault has no defence: a store
 * that confirms or refuses a deletion, and executes that same request afterwards.
 *
 * After SlowDown, 409, 429 or a gateway's 404, a mark stays for two minutes. Before a drain or a clean shutdown hands a tenant over, the
 * owner waits up to 10 s for its deletions in flight.
 */
import { Serial } from "#common/async/serial.ts";
import { discard } from "#common/discard.ts";
import { ANY_TIME_MS, type ChunkNames, type EndDeletion, numberedName } from "../chunk-names.ts";
import type { DeletionNotices } from "./deletion-notices.ts";
import { EndedDeletions } from "./ended-deletions.ts";

/** The delay between attempts to remove marks, as while etcd or the disk is full. */
const UNMARK_RETRY_MS = 5_000;

/** One tenant's marks and name numbers. A change is durable when it resolves, with a revision that nobody had seen before the call. */
export interface FenceLedger {
  /** The tenant has another owner, or the node has stopped. All changes fail. */
  isClosed(): boolean;
  /** Asks an orderly change of owner to wait until the batch has removed its marks and its notice. */
  keepOpenFor?(batch: Promise<void>): void;
  numberOf(id: string): number;
  marks(): Promise<{ readonly ids: readonly string[]; readonly revision: number }>;
  mark(ids: readonly string[]): Promise<number>;
  unmark(ids: readonly string[]): Promise<number>;
  /** Gives a chunk a new name number, and removes its mark. */
  rename(id: string, number: number): Promise<number>;
}

/** The ledgers of all tenants of a node. */
export interface FenceLedgers {
  /** The latest revision that this node has seen. */
  readonly revision: number;
  /** The name numbers at `revision`, by hexadecimal id. */
  renamedChunks(tenant: string): ReadonlyMap<string, number>;
  /** The tenant's ledger, which only the tenant's owner may use. */
  ledgerOf(tenant: string): FenceLedger;
}

/** The tenant's side of the fence. */
interface FenceUser {
  isReferenced(id: string): Promise<boolean>;
  /** An object may be left under a former name. */
  renamed(): void;
}

interface Mark {
  readonly id: string;
  /** The batches that may still delete the chunk. */
  batches: number;
  /** Whether the mark never ends by itself, and its notice stays. */
  isLasting: boolean;
}

/** Valid for one tenant and one term of ownership. Calls throw NodeError. */
export class DeletionFence implements ChunkNames {
  readonly #ledger: FenceLedger;
  readonly #notices: DeletionNotices;
  readonly #marks = new Map<string, Mark>();
  readonly #ended = new EndedDeletions(Number.POSITIVE_INFINITY);
  /** Keeps #marks in step with the ledger. A client's commit also queues behind only one batch in etcd, and not behind all. */
  readonly #changes = new Serial();
  #user: FenceUser | null = null;

  constructor(ledger: FenceLedger, notices: DeletionNotices) {
    this.#ledger = ledger;
    this.#notices = notices;
  }

  /** Call before the store is changed. @throws the ledger's errors */
  async open(user: FenceUser): Promise<void> {
    const { ids, revision } = await this.#ledger.marks();
    for (const id of ids) this.#marks.set(id, { id, batches: 0, isLasting: true });
    this.#ended.fromRevision = revision;
    this.#user = user;
  }

  of(id: string): string {
    return numberedName(id, this.#ledger.numberOf(id));
  }

  isMarked(id: string): boolean {
    return this.#marks.has(id);
  }

  isSince(id: string, revision: number): boolean {
    return this.#ended.isSince(id, revision);
  }

  async makeSafe(id: string): Promise<void> {
    // Only a release that ignores the marks can have added a reference. A new name would cut the record off from its object.
    const keepsName = (await this.#user?.isReferenced(id)) === true;
    await this.#changes.run(async () => {
      const mark = this.#marks.get(id);
      if (mark === undefined) return;
      // Sweeps delete the former name from now on.
      mark.isLasting = true;
      this.#forget([id], await (keepsName ? this.#ledger.unmark([id]) : this.#ledger.rename(id, this.#ledger.numberOf(id) + 1)));
      if (!keepsName) this.#user?.renamed();
    });
  }

  async beginDeletion(all: readonly string[]): Promise<EndDeletion> {
    const ids = all.filter((id) => this.#marks.get(id)?.isLasting !== true);
    if (ids.length === 0) return () => undefined;
    const batch = Promise.withResolvers<void>();
    this.#ledger.keepOpenFor?.(batch.promise);
    const withdraw = await this.#notices.post(ids.map((id) => this.of(id))).catch((error: unknown) => {
      batch.resolve();
      throw error;
    });
    const marks = await this.#mark(ids).catch((error: unknown) => {
      batch.resolve(withdraw());
      throw error;
    });
    return async (unsettled) => {
      const groups = Map.groupBy(marks, ({ id }) => unsettled.get(id) ?? 0);
      for (const mark of groups.get(ANY_TIME_MS) ?? []) mark.isLasting = true;
      const release = async (lateMs: number): Promise<void> => {
        if (!(await this.#release(groups.get(lateMs) ?? []))) return this.#later(UNMARK_RETRY_MS, () => release(lateMs));
        groups.delete(lateMs);
        if (groups.size === 0 && !marks.some(({ isLasting }) => isLasting)) batch.resolve(withdraw());
      };
      for (const lateMs of groups.keys()) if (lateMs > 0 && lateMs < ANY_TIME_MS) this.#later(lateMs, () => release(lateMs));
      if (groups.has(0)) await release(0);
      batch.resolve();
    };
  }

  #mark(ids: readonly string[]): Promise<Mark[]> {
    return this.#changes.run(async () => {
      await this.#ledger.mark(ids);
      return ids.map((id) => {
        const mark = this.#marks.getOrInsertComputed(id, () => ({ id, batches: 0, isLasting: false }));
        mark.batches++;
        return mark;
      });
    });
  }

  /** One batch can no longer delete these chunks. False if the ledger cannot be written, which leaves them marked. */
  #release(marks: readonly Mark[]): Promise<boolean> {
    const release = async (): Promise<boolean> => {
      const ids = marks.filter(({ batches, isLasting }) => batches === 1 && !isLasting).map(({ id }) => id);
      if (ids.length > 0) this.#forget(ids, await this.#ledger.unmark(ids));
      for (const mark of marks) mark.batches--;
      return true;
    };
    return this.#changes.run(release).catch((error: unknown) => discard(error) ?? false);
  }

  #forget(ids: readonly string[], revision: number): void {
    for (const id of ids) {
      this.#marks.delete(id);
      this.#ended.remember(id, revision);
    }
  }

  #later(delayMs: number, work: () => Promise<void>): void {
    if (!this.#ledger.isClosed()) setTimeout(work, delayMs).unref();
  }
}
