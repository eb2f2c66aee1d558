/**
 * The waits for one file's locks, in order of arrival. An unlock wakes only the waiters that can all proceed, so a lock costs the same
 * however many mounts want it. A woken waiter has no claim: it asks again, and keeps its place if another has been faster.
 */
import { blocks, type RangeLock } from "#common/protocol/model/lock-ranges.ts";
import type { LockTable } from "#common/protocol/model/lock-table.ts";

/** A woken waiter that has not asked again by then is frozen, or no longer wants the lock. */
const RETRY_MAX_MS = 500;
/** The limit on lock comparisons for one wake-up: about a millisecond. The remaining waiters are not compared with each other. */
const COMPARISONS_MAX = 100_000;

export interface LockWait<Who> {
  readonly who: Who;
  readonly isFlock: boolean;
  readonly wanted: RangeLock;
  /** Removes the wait from the deadlock detection. It may be called again. */
  end(): void;
}

export class LockWaiters<Who> {
  readonly #waits = new Map<string, LockWait<Who>>();
  /** When the waits that have yet to ask again were woken. They keep conflicting ones asleep. */
  readonly #wokenAtMs = new Map<string, number>();

  get size(): number {
    return this.#waits.size;
  }

  hasOthers(who: Who): boolean {
    return this.#waits.values().some((wait) => wait.who !== who);
  }

  /** A wait that exists keeps its place. */
  add(name: string, wait: LockWait<Who>): void {
    this.#waits.get(name)?.end();
    this.#wokenAtMs.delete(name);
    this.#waits.set(name, wait);
  }

  isWoken(name: string): boolean {
    return this.#wokenAtMs.has(name);
  }

  remove(name: string): void {
    this.#waits.get(name)?.end();
    this.#wokenAtMs.delete(name);
    this.#waits.delete(name);
  }

  removeAllOf(who: Who): void {
    for (const [name, wait] of this.#waits) if (wait.who === who) this.remove(name);
  }

  /** A woken waiter has not asked again in time. */
  get isStalled(): boolean {
    return this.#wokenAtMs.values().some((atMs) => performance.now() - atMs > RETRY_MAX_MS);
  }

  /** Ends all waits, and returns who must be told to ask again. */
  wakeAll(): Set<Who> {
    const woken = new Set(this.#waits.values().map(({ who }) => who));
    for (const name of this.#waits.keys()) this.remove(name);
    return woken;
  }

  /** Returns who must be told to ask again, given the locks that are held. */
  wakeUnblocked(held: { of(isFlock: boolean): Pick<LockTable<RangeLock>, "firstConflict"> }): Set<Who> {
    const woken = new Set<Who>();
    if (this.#waits.size === 0) return woken;
    const [flocks, ranges]: [RangeLock[], RangeLock[]] = [[], []];
    for (const [name, { isFlock, wanted }] of this.#waits) if (this.isWoken(name)) (isFlock ? flocks : ranges).push(wanted);
    let comparisons = 0;
    for (const [name, { who, isFlock, wanted, end }] of this.#waits) {
      if (this.isWoken(name)) continue;
      const taken = isFlock ? flocks : ranges;
      const blocker = comparisons < COMPARISONS_MAX ? taken.findIndex((lock) => blocks(lock, wanted)) : -1;
      comparisons += blocker < 0 ? taken.length : blocker;
      if (blocker >= 0 || held.of(isFlock).firstConflict(wanted) !== undefined) continue;
      end();
      taken.push(wanted);
      this.#wokenAtMs.set(name, performance.now());
      woken.add(who);
    }
    // A mount retries all of its waits for the file, and may settle some without the node.
    for (const [name, { who }] of this.#waits) if (woken.has(who) && !this.isWoken(name)) this.remove(name);
    return woken;
  }
}
