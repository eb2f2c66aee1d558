/** The wait-for graph of lock owners, for deadlock detection (EDEADLK). */

import { pushAll } from "#common/arrays.ts";
import type { RangeLock } from "./lock-ranges.ts";
import type { LockTable } from "./lock-table.ts";

/** Search limit. As on Linux, a longer cycle may go undetected. */
const SEARCH_MAX = 1_000;

interface LockedRanges {
  readonly ranges: Pick<LockTable<RangeLock>, "conflicts">;
}

interface Wait {
  readonly file: LockedRanges;
  readonly wanted: RangeLock;
}

export class LockWaits {
  readonly #waits = new Map<string, Set<Wait>>();

  /** Returns a function that ends the wait. */
  begin(file: LockedRanges, wanted: RangeLock): () => void {
    const wait = { file, wanted };
    const own = this.#waits.get(wanted.owner) ?? new Set();
    this.#waits.set(wanted.owner, own.add(wait));
    return () => {
      own.delete(wait);
      if (own.size === 0 && this.#waits.get(wanted.owner) === own) this.#waits.delete(wanted.owner);
    };
  }

  /** Whether this wait would close a cycle. */
  wouldClose(file: LockedRanges, wanted: RangeLock): boolean {
    const seen = new Set<string>();
    const next: Wait[] = [{ file, wanted }];
    for (let steps = 0; steps < SEARCH_MAX; steps++) {
      const wait = next.pop();
      if (wait === undefined) return false;
      for (const { owner } of wait.file.ranges.conflicts(wait.wanted)) {
        if (owner === wanted.owner) return true;
        if (seen.has(owner)) continue;
        seen.add(owner);
        pushAll(next, this.#waits.get(owner) ?? []);
      }
    }
    return false;
  }
}
