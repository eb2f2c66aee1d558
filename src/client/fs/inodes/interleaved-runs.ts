/**
 * Gives each long sequential run of a file its own segment, while an application writes several in turn: HDF5 adds a row to each array
 * for a time step, and a parallel download fills its parts. In the order of arrival, each row would cost a later reader a request.
 * All other writes share one segment, so that a random writer needs neither a cell nor an upload for each.
 */
import { KIB } from "#common/protocol/limits.ts";
import { distance } from "../posix/offsets.ts";
import type { Offset } from "../posix/vfs.ts";
import type { Segment } from "./segment.ts";

/** A run earns its segment with this many bytes between two flushes. That bounds the extra uploads, and the cells that are partly filled. */
const EARNING_BYTES = 256 * KIB;
/** A writer must also have returned to the run this often, which large writes in random order rarely do by chance. */
const RETURNS_MIN = 3;
/** The limit on the runs that are followed. A flush of 32 MiB can reward 128 of them. */
const RUNS_MAX = 1_024;

interface Run {
  /** The offset at which the run began, or continued after the last flush. */
  readonly start: Offset;
  returns: number;
  hasOwnSegment: boolean;
  segment: Segment | null;
}

export class InterleavedRuns {
  /** The runs that the writer has left, by the offset that would continue them. */
  readonly #left = new Map<Offset, Run>();
  #current: Run | null = null;
  #shared: Segment | null = null;

  /** `ends`: see earnedEnds(). */
  constructor(ends: readonly Offset[] = []) {
    for (const end of ends) this.#left.set(end, { start: end, returns: RETURNS_MIN, hasOwnSegment: true, segment: null });
  }

  /**
   * Records that the writer has filled `open` up to the offset `end`, and now writes at `offset`.
   * @returns the segment to fill, or null for a new one
   */
  jump(open: Segment | null, end: Offset, offset: Offset): Segment | null {
    if (this.#current?.hasOwnSegment === true) this.#current.segment = open;
    else this.#shared = open;
    if (this.#left.size >= RUNS_MAX)
      for (const [at, run] of this.#left) if (!hasEarned(run, at) || this.#left.size > RUNS_MAX / 2) this.#left.delete(at);
    if (this.#current !== null) this.#left.set(end, this.#current);
    const known = this.#left.get(offset);
    this.#current = known ?? { start: offset, returns: 0, hasOwnSegment: false, segment: null };
    if (known === undefined) return this.#shared;
    this.#left.delete(offset);
    known.returns++;
    known.hasOwnSegment ||= hasEarned(known, offset);
    return known.hasOwnSegment ? known.segment : this.#shared;
  }

  /** The ends of the runs that keep their own segments after a flush. `end`: that of the latest write. */
  earnedEnds(end: Offset): Offset[] {
    const ends = [...this.#left].flatMap(([at, run]) => (hasEarned(run, at) ? [at] : []));
    return this.#current !== null && hasEarned(this.#current, end) ? [...ends, end] : ends;
  }
}

function hasEarned({ start, returns }: Run, end: Offset): boolean {
  return returns >= RETURNS_MIN && distance(start, end, EARNING_BYTES) >= EARNING_BYTES;
}
