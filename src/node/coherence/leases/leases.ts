/**
 * Tracks which sessions cache which inodes of one namespace. A change gets its response only after the others have invalidated them.
 *
 *   grant          records (ino, session)
 *   touch          a delta has changed the inode: each other holder is recalled once and loses its lease. The writer waits for the
 *                  acknowledgement, or until the lease expires (coherence/sessions/session.ts)
 *   second touch   waits for the same acknowledgement, because until then the holder may serve stale data
 *
 * exclusive-leases.ts adds write-behind, and range-leases.ts orders buffered writes.
 * change-turns.ts and write-queues.ts order contending commits, by directory and by inode.
 */

import type { ByteRange } from "#common/protocol/model/byte-ranges.ts";
import { type ExclusiveHolder, ExclusiveLeases } from "./exclusive-leases.ts";
import { type OpenerBudget, Openers } from "./openers.ts";
import { type RangeHolder, RangeLeases } from "./range-leases.ts";

/** For each session, across namespaces: about 30 MiB of node memory. */
const SESSION_LEASES_MAX = 262_144;

/** For each tenant: about 250 MiB. A client without a lease asks the node instead of its cache. */
const TENANT_LEASES_MAX = 2_097_152;

/** How many leases a tenant has, in all namespaces. */
export class LeaseBudget {
  readonly #max: number;
  used = 0;
  ranges = 0;
  readonly openers: OpenerBudget = { entries: 0 };

  constructor(max = TENANT_LEASES_MAX) {
    this.#max = max;
  }

  get isSpent(): boolean {
    return this.used >= this.#max;
  }
}

export interface LeaseHolder {
  /** Leases held, in all namespaces. */
  leaseCount: number;
  readonly ended: boolean;
  /** It keeps POSIX order, so it must not cache a file in which another holder buffers writes. */
  readonly usesRanges: boolean;
  /** Resolves on acknowledgement or lease expiry; never rejects. `onAcknowledged` is called only if the holder responds, however late. */
  recall(namespace: string, inos: number[], keepsLeases: boolean, onAcknowledged?: () => void): Promise<void>;
}

interface Pending {
  holder: LeaseHolder;
  done: Promise<void>;
}

/** A lease stands for an open file, so leases consult ../open-files/. */
interface OpenFileRules<Holder> {
  /** Whether the holder reports its open files. */
  readonly reports: (holder: Holder) => boolean;
  /** False while the inode is being deleted: a lease would promise to keep it. */
  readonly mayGrant: (ino: number) => boolean;
  /** These inodes may have lost their last opener. */
  readonly onReleased: (inos: Iterable<number>) => void;
}

export class NamespaceLeases<Holder extends LeaseHolder & ExclusiveHolder & RangeHolder> {
  readonly ranges: RangeLeases<Holder>;
  readonly exclusive: ExclusiveLeases<Holder>;
  /** Sessions that may have an inode open although their lease has ended. */
  readonly openers: Openers<Holder>;
  readonly #files: OpenFileRules<Holder>;
  readonly namespace: string;
  readonly #budget: LeaseBudget;
  readonly #holders = new Map<number, Set<Holder>>();
  readonly #held = new Map<Holder, Set<number>>();
  readonly #pending = new Map<number, Set<Pending>>();

  constructor(namespace: string, budget: LeaseBudget, files: OpenFileRules<Holder>) {
    this.#files = files;
    this.openers = new Openers(budget.openers, files.onReleased);
    this.namespace = namespace;
    this.#budget = budget;
    this.exclusive = new ExclusiveLeases(namespace);
    this.ranges = new RangeLeases(namespace, budget, {
      recallExclusive: (who, ino) => this.exclusive.recall(who, [ino]),
      recallReaders: (who, ino) => this.#end(who, [ino], () => [...(this.#holders.get(ino) ?? [])].filter(({ usesRanges }) => usesRanges)),
      grantWhole: (who, ino) => this.grantWhole(who, ino),
    });
  }

  /** False if the session or its tenant is at its lease limit. */
  grant(holder: Holder, ino: number): boolean {
    // The exclusive holder may have newer data than was just read.
    if (this.exclusive.isOthers(holder, ino)) return false;
    if (holder.usesRanges && this.ranges.isContested(holder, ino, false)) return false;
    let held = this.#held.get(holder);
    if (held?.has(ino)) return true;
    if (holder.leaseCount >= SESSION_LEASES_MAX || this.#budget.isSpent || !this.#files.mayGrant(ino)) return false;
    if (held === undefined) {
      held = new Set();
      this.#held.set(holder, held);
    }
    held.add(ino);
    holder.leaseCount++;
    this.#budget.used++;
    const holders = this.#holders.get(ino);
    if (holders === undefined) this.#holders.set(ino, new Set([holder]));
    else holders.add(holder);
    return true;
  }

  /** Leases all of a file to its only user. The lease on the inode covers the holder's cache once the exclusive one has ended. */
  grantWhole(holder: Holder, ino: number): boolean {
    return this.grant(holder, ino) && this.isAlone(holder, ino) && this.exclusive.grantUnbatched(holder, ino);
  }

  /** Whether the holder has had these ranges without a break since before its reconnect. */
  hasKept(holder: Holder, ino: number, ranges: readonly ByteRange[]): boolean {
    return this.exclusive.isFormer(holder, ino) || this.ranges.holdsWritable(holder, ino, ranges);
  }

  holds(holder: Holder, ino: number): boolean {
    return this.#held.get(holder)?.has(ino) ?? false;
  }

  /** A mount other than `except` may have opened the inode under its lease. */
  isLeasedToMount(ino: number, except: Holder | null): boolean {
    for (const holder of this.#holders.get(ino) ?? []) if (holder !== except && this.#files.reports(holder)) return true;
    return false;
  }

  /** The holder has an unacknowledged recall for the inode. */
  isRecalled(holder: Holder, ino: number): boolean {
    if (this.#pending.size === 0) return false;
    for (const pending of this.#pending.get(ino) ?? []) if (pending.holder === holder) return true;
    return false;
  }

  /** No other session caches the inode or has a pending recall for it. */
  isAlone(holder: Holder, ino: number): boolean {
    const holders = this.#holders.get(ino);
    return holders?.size === 1 && holders.has(holder) && !this.#pending.has(ino) && !this.ranges.isContested(holder, ino, true);
  }

  release(holder: Holder, ino: number): void {
    this.exclusive.release(holder, ino);
    this.#release(holder, ino);
  }

  #release(holder: Holder, ino: number): void {
    const held = this.#held.get(holder);
    if (held === undefined || !held.delete(ino)) return;
    holder.leaseCount--;
    this.#budget.used--;
    if (held.size === 0) this.#held.delete(holder);
    const holders = this.#holders.get(ino);
    holders?.delete(holder);
    if (holders?.size === 0) this.#holders.delete(ino);
  }

  releaseAll(holder: Holder): void {
    this.exclusive.releaseAll(holder);
    this.ranges.releaseAll(holder);
    this.#releaseShared(holder);
    if (holder.ended) this.openers.end(holder);
  }

  /** The holder has dropped its cache, but may still send batches. */
  reconnected(holder: Holder): void {
    this.#releaseShared(holder);
    this.exclusive.reconnected(holder);
  }

  #releaseShared(holder: Holder): void {
    const held = [...(this.#held.get(holder) ?? [])];
    if (this.#files.reports(holder)) this.openers.reconnected(holder, held);
    for (const ino of held) this.#release(holder, ino);
  }

  /** All leased inodes. */
  inos(): number[] {
    return [...new Set([...this.#holders.keys(), ...this.ranges.inos])];
  }

  /**
   * Ends every lease on `inos`, apart from those of `except`. Call it in the event loop turn in which the change became visible.
   * Holders of ranges are told too, and keep those. `isWithinRanges`: the change is a flush, of which they cache nothing.
   * @returns a promise that the change's response must wait for, or null
   */
  touch(except: Holder | null, inos: readonly number[], isWithinRanges = false): Promise<unknown> | null {
    if (this.#pending.size === 0 && this.ranges.isEmpty && this.#noneHeld(except, inos)) return null;
    if (!isWithinRanges) this.ranges.changed(inos);
    return this.#end(
      except,
      inos,
      (ino) => new Set([...(this.#holders.get(ino) ?? []), ...(isWithinRanges ? [] : this.ranges.holdersOf(ino))]),
    );
  }

  #end(except: Holder | null, inos: readonly number[], holdersOf: (ino: number) => Iterable<Holder>): Promise<unknown> | null {
    const waits = new Set<Promise<void>>();
    const recalls = new Map<Holder, number[]>();
    for (const ino of inos) {
      for (const pending of this.#pending.get(ino) ?? []) if (pending.holder !== except) waits.add(pending.done);
      for (const holder of holdersOf(ino)) {
        if (holder === except) continue;
        // A whole file can be leased while another session's commit is under way. Only its own recall makes the holder claim its dirty ranges.
        if (except !== null && holder.usesRanges) this.#release(holder, ino);
        else this.release(holder, ino);
        const list = recalls.get(holder);
        if (list === undefined) recalls.set(holder, [ino]);
        else list.push(ino);
      }
    }
    for (const [holder, list] of recalls) waits.add(this.#recall(holder, list));
    return waits.size === 0 ? null : Promise.all(waits);
  }

  #noneHeld(except: Holder | null, inos: readonly number[]): boolean {
    for (const ino of inos) {
      const holders = this.#holders.get(ino);
      if (holders !== undefined && !(holders.size === 1 && except !== null && holders.has(except))) return false;
    }
    return true;
  }

  #recall(holder: Holder, inos: number[]): Promise<void> {
    const onAcknowledged = this.#files.reports(holder) ? this.openers.recalled(holder, inos) : undefined;
    const done = holder.recall(this.namespace, inos, false, onAcknowledged).then(() => {
      for (const ino of inos) {
        const pendings = this.#pending.get(ino);
        pendings?.delete(pending);
        if (pendings?.size === 0) this.#pending.delete(ino);
      }
    });
    const pending: Pending = { holder, done };
    for (const ino of inos) {
      const pendings = this.#pending.get(ino);
      if (pendings === undefined) this.#pending.set(ino, new Set([pending]));
      else pendings.add(pending);
    }
    return done;
  }
}
