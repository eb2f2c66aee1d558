/** Remembers which chunks a grant was allowed to read, so that the reads of one chunk cost one question. */

/** A permission is used for at most this long after its question. */
const READABLE_MS = 60_000;
/** The entry limit in each of the two generations: about 8 MiB. */
const GENERATION_MAX = 65_536;

export class ReadableChunks {
  /** The performance.now() of each key's question. */
  #recent = new Map<string, number>();
  #older = new Map<string, number>();

  has(key: string, nowMs = performance.now()): boolean {
    const askedMs = this.#recent.get(key) ?? this.#older.get(key);
    return askedMs !== undefined && nowMs - askedMs < READABLE_MS;
  }

  add(key: string, askedMs: number): void {
    if (this.#recent.size >= GENERATION_MAX) [this.#older, this.#recent] = [this.#recent, new Map()];
    this.#recent.set(key, askedMs);
  }
}
