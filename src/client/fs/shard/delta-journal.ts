/** What a shard logs, so that the mount's next process can finish its deltas and batches. ../journal/journal.ts implements and documents it. */
import type { Change } from "./change.ts";
import type { Origin } from "./origin.ts";
import type { RebaseOutcome } from "./rebase-outcome.ts";

export interface DeltaJournal {
  readonly firstCount: number;
  readonly unresolvedIds: readonly number[];
  sent(change: Change, id: number): void;
  resolved(change: Change, id: number, isApplied: boolean): void;
  buffered(
    owner: object,
    version: number,
    change: Change,
    origins: readonly [number, Origin][],
    real: (version: number) => number,
  ): boolean;
  batch(version: number, id: number, durable: boolean): void;
  rebasing(version: number, id: number, outcome: RebaseOutcome): void;
  settled(owner: object, version: number, seq: number | "rebased"): void;
}
