/** Detects applications that use a directory's entries in some order, from the positions of their cache misses. For large-directories.ts. */
import { LIMITS } from "./limits.ts";
import type { SortOrder } from "./listed-names.ts";

/** An entry's position in the order of readdir, and in the sorted orders if these are known. Neighbours are about 1 apart. */
export type Positions = { readonly listing: number } & Partial<Record<SortOrder, number>>;

/** Misses that follow each other closely in one order. */
export interface Run {
  readonly order: keyof Positions;
  /** The run's direction. 1: ascending; -1: descending; 0: not known yet. */
  direction: number;
  /** The position of the last miss. */
  at: number;
  /** The position of the last entry that was fetched with that miss. */
  end: number;
  /** The entries to fetch with the last miss, including its own. */
  window: number;
}

export class EntryRuns {
  /** The runs, the most recently continued first. */
  #runs: Run[] = [];

  /** Records a miss. Returns the run that it continues, if entries are to be fetched ahead. */
  miss(positions: Positions): Run | null {
    const { runsMax, windowMax, windowFactor } = LIMITS.entries;
    const run = this.#runs.find((one) => continues(one, positions[one.order]));
    if (run === undefined) {
      for (const [order, at] of Object.entries(positions) as [Run["order"], number][]) {
        // The node lists only in ascending order.
        this.#runs.unshift({ order, direction: order === "listing" ? 1 : 0, at, end: at, window: 0 });
      }
      this.#runs.splice(runsMax);
      return null;
    }
    const at = positions[run.order] as number;
    run.direction = Math.sign(at - run.at);
    // A miss within the window shows that its entries were evicted or recalled before their use.
    const wasUsedUp = (at - run.end) * run.direction > 0;
    run.window = Math.min(Math.max(wasUsedUp ? run.window * windowFactor : run.window / windowFactor, 1), windowMax);
    run.at = at;
    run.end = at + (run.window - 1) * run.direction;
    this.#runs = [run, ...this.#runs.filter((other) => other !== run)];
    return run.window > 1 ? run : null;
  }
}

function continues({ direction, at, end, window }: Run, position: number | undefined): boolean {
  if (position === undefined || position === at || (position - at) * direction < 0) return false;
  const { gapEntries, gapWindowPart } = LIMITS.entries;
  return Math.abs(position - at) <= Math.abs(end - at) + gapEntries + window * gapWindowPart;
}
