/**
 * Recently missed chunks. A reader fetches a chunk in several requests, which all miss unless it is inserted. Misses that add up to the
 * whole chunk count as one use, and share one admission decision. Like the ghost table, it uses only the first 20 bytes of an id.
 */

/** About the number of chunks that are read concurrently. */
const SLOTS = 256;
/** After this fraction of a round, a further miss of a partly missed chunk counts as a new use. */
const LONG_TIMEOUT = 1 / 4;

export interface RecentMiss {
  /** Id bits; 0: none. */
  tag: number;
  /** Bytes of the chunk that can still be missed in this use of it. */
  leftBytes: number;
  /** The time at which this use began, in rounds. */
  since: number;
  /** The chunk's lead in rounds when this use began. */
  rounds: number;
  /** Plain LRU of this size would have hit. */
  near: boolean;
  /** The decision of `admits`. null: none yet. */
  verdict: "main" | "window" | "refused" | null;
}

export class RecentMisses {
  readonly #slots: RecentMiss[] = Array.from({ length: SLOTS }, () => ({
    tag: 0,
    leftBytes: 0,
    since: 0,
    rounds: 0,
    near: false,
    verdict: null,
  }));

  /** The chunk's current use, if any. @param now in rounds */
  find(id: Uint8Array, now: number): RecentMiss | null {
    const slot = this.#slot(id);
    return slot.tag === tagOf(id) && now - slot.since < LONG_TIMEOUT ? slot : null;
  }

  set(id: Uint8Array, use: Omit<RecentMiss, "tag" | "verdict">): RecentMiss {
    return Object.assign(this.#slot(id), use, { tag: tagOf(id), verdict: null });
  }

  #slot(id: Uint8Array): RecentMiss {
    return this.#slots[id[7] as number] as RecentMiss;
  }
}

function tagOf(id: Uint8Array): number {
  return ((id[8] as number) | ((id[9] as number) << 8) | ((id[10] as number) << 16) | ((id[11] as number) << 24)) >>> 0 || 1;
}
