/** One file's flock or fcntl locks. A call's time grows with the locks in its range, and only logarithmically with the others. */
import { blocks, overlap, type RangeLock, withLock, withoutRange } from "./lock-ranges.ts";
import { type LockEntry, type LockTree, touching, withEntry, withoutEntry } from "./lock-tree.ts";

export interface LockChange<L> {
  readonly removed: readonly L[];
  readonly added: readonly L[];
}

export class LockTable<L extends RangeLock> {
  readonly #entries = new Map<L, LockEntry<L>>();
  #all: LockTree<L> = null;
  readonly #byOwner = new Map<string, LockTree<L>>();
  #nextId = 0;

  get size(): number {
    return this.#entries.size;
  }

  values(): MapIterator<L> {
    return this.#entries.keys();
  }

  hasOwner(owner: string): boolean {
    return this.#byOwner.has(owner);
  }

  /** The locks that block `wanted`, ordered by start. */
  conflicts(wanted: RangeLock): IteratorObject<L, undefined> {
    return touching(this.#all, wanted, wanted.isExclusive ? "end" : "exclusiveEnd").filter((lock) => blocks(lock, wanted));
  }

  firstConflict(wanted: RangeLock): L | undefined {
    return this.conflicts(wanted).next().value;
  }

  /** The locks of the range's owner that overlap it. */
  own(range: RangeLock): IteratorObject<L, undefined> {
    return touching(this.#byOwner.get(range.owner) ?? null, range).filter((lock) => overlap(lock, range));
  }

  /** The change that a grant would make. */
  locking(granted: L): LockChange<L> {
    const before = [...touching(this.#byOwner.get(granted.owner) ?? null, granted)];
    const after = withLock(before, granted);
    return { removed: before.filter((lock) => !after.includes(lock)), added: after.filter((lock) => !this.#entries.has(lock)) };
  }

  /** The change that an unlock would make. */
  unlocking(range: RangeLock): LockChange<L> {
    const removed = [...this.own(range)];
    return { removed, added: withoutRange(removed, range.owner, range) };
  }

  apply({ removed, added }: LockChange<L>): void {
    for (const lock of removed) {
      const entry = this.#entries.get(lock) as LockEntry<L>;
      this.#entries.delete(lock);
      this.#all = withoutEntry(this.#all, entry);
      const own = withoutEntry(this.#byOwner.get(lock.owner) ?? null, entry);
      if (own === null) this.#byOwner.delete(lock.owner);
      else this.#byOwner.set(lock.owner, own);
    }
    for (const lock of added) {
      const entry = { lock, id: this.#nextId++ };
      this.#entries.set(lock, entry);
      this.#all = withEntry(this.#all, entry);
      this.#byOwner.set(lock.owner, withEntry(this.#byOwner.get(lock.owner) ?? null, entry));
    }
  }
}
