/**
 * A Map and a Set whose oldest key takes constant time, for large queues and LRU caches. A new iterator first passes the slot of each
 * deleted entry, which takes 15 us in a queue of 65,536 entries. Up to a few thousand entries, a plain Map is fast enough.
 */

interface Keyed<K> {
  readonly size: number;
  keys(): Iterator<K, undefined>;
}

/** Finds a collection's first key with one iterator, which it keeps. All other keys lie ahead of that iterator. */
class Front<K> {
  #keys: Iterator<K, undefined> | null = null;
  #first: K | undefined;
  /** Deletions since the iterator last moved. */
  #deletions = 0;

  firstOf(collection: Keyed<K>): K | undefined {
    if (this.#first !== undefined || collection.size === 0) return this.#first;
    this.#keys ??= collection.keys();
    this.#first = this.#keys.next().value;
    this.#deletions = 0;
    return this.#first;
  }

  noteDeletion(collection: Keyed<K>, key: K): void {
    if (key === this.#first) this.#first = undefined;
    // An iterator that does not move keeps each table that the collection has replaced since. So many deletions pay for a new one.
    if (++this.#deletions > collection.size) this.#keys = null;
  }

  reset(): void {
    this.#keys = null;
    this.#first = undefined;
  }
}

export class QueueMap<K extends string | number | object, V> extends Map<K, V> {
  readonly #front = new Front<K>();

  /** The key that was inserted first, or undefined if the map is empty. */
  get oldest(): K | undefined {
    return this.#front.firstOf(this);
  }

  override delete(key: K): boolean {
    if (!super.delete(key)) return false;
    this.#front.noteDeletion(this, key);
    return true;
  }

  /** Deletes the oldest entries until at most `size` remain. */
  trimTo(size: number): void {
    while (this.size > size) this.delete(this.oldest as K);
  }

  override clear(): void {
    super.clear();
    this.#front.reset();
  }
}

export class QueueSet<K extends string | number | object> extends Set<K> {
  readonly #front = new Front<K>();

  /** The key that was added first, or undefined if the set is empty. */
  get oldest(): K | undefined {
    return this.#front.firstOf(this);
  }

  override delete(key: K): boolean {
    if (!super.delete(key)) return false;
    this.#front.noteDeletion(this, key);
    return true;
  }

  override clear(): void {
    super.clear();
    this.#front.reset();
  }
}
