/** Starts a cache's next generation. Returns whether the cache still has entries. */
type Ageing = () => boolean;

/** The capacity of one generation. Caches that share it age together, so their number does not multiply their memory. */
export class SharedCapacity {
  readonly #capacity: number;
  /** The caches that age together. Only those with entries are listed, so that unused ones cost no time and can be garbage-collected. */
  readonly #caches = new Set<Ageing>();
  #youngCount = 0;

  constructor(capacity: number) {
    if (!Number.isInteger(capacity) || capacity < 1) throw new RangeError(`capacity: expected a positive integer, got ${capacity}`);
    this.#capacity = capacity;
  }

  /** Makes space for one more young entry of a cache. */
  reserve(cache: Ageing): void {
    if (++this.#youngCount > this.#capacity) {
      for (const age of this.#caches) if (!age()) this.#caches.delete(age);
      this.#youngCount = 1;
    }
    this.#caches.add(cache);
  }
}

/**
 * A bounded two-generation cache. A hit in the young generation only reads a Map, whereas strict LRU would write it each time. When the
 * young generation is full, it replaces the old one. An entry stays if it is used at least once in `capacity` distinct others, and at most
 * 2 x `capacity` are held.
 */
export class GenerationCache<K, V> {
  readonly #capacity: SharedCapacity;
  readonly #age: Ageing;
  #young = new Map<K, V>();
  #old = new Map<K, V>();

  /** `onDropped` gets the values of each generation that is dropped. */
  constructor(capacity: number | SharedCapacity, onDropped?: (values: Iterable<V>) => void) {
    this.#capacity = typeof capacity === "number" ? new SharedCapacity(capacity) : capacity;
    this.#age = () => {
      onDropped?.(this.#old.values());
      this.#old = this.#young;
      this.#young = new Map();
      return this.#old.size > 0;
    };
  }

  get(key: K): V | undefined {
    const value = this.#young.get(key);
    if (value !== undefined) return value;
    const older = this.#old.get(key);
    if (older !== undefined) this.set(key, older);
    return older;
  }

  set(key: K, value: V): void {
    if (!this.#young.has(key)) this.#capacity.reserve(this.#age);
    this.#young.set(key, value);
  }

  /** Entries held, those that are in both generations counted twice. */
  get size(): number {
    return this.#young.size + this.#old.size;
  }

  /** All values, those that are in both generations twice. */
  *values(): Generator<V> {
    yield* this.#young.values();
    yield* this.#old.values();
  }

  clear(): void {
    this.#young.clear();
    this.#old.clear();
  }
}
