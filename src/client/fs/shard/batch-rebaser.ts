/** The contract between the write-behind queue and the rebase of a refused batch (../conflicts). */
import type { Batch } from "./batch.ts";
import type { Change, ChangeResult } from "./change.ts";
import type { RebaseOutcome } from "./rebase-outcome.ts";

/** The queue's services for one rebase. */
export interface RebaseLink {
  /** Directories that earlier batches have merged. */
  readonly merged: ReadonlyMap<number, number>;
  /** The node's version for a provisional one. */
  real(version: number): number;
  /** The node may have applied the batch, and forgotten that with the session. */
  isInDoubt(): boolean;
  /** Repeats a request for as long as it fails for a temporary reason. */
  persist<T>(request: () => Promise<T>): Promise<T>;
  /** Applies a change exactly once. With an `outcome`, it is the change that settles the batch. */
  commit(change: Change, outcome: RebaseOutcome | null): Promise<ChangeResult>;
}

export interface BatchRebaser {
  /**
   * Rebases a refused batch. `refusal`: the node's error; null: a check failed.
   * @throws FsError: no part of the batch can ever be stored
   */
  rebase(batch: Batch, refusal: unknown, link: RebaseLink): Promise<RebaseOutcome>;
  /** The batch has left the queue. */
  rebased(batch: Batch, outcome: RebaseOutcome): void;
}
