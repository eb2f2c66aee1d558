/** The result of rebasing a refused batch. Plain data, because the journal stores it. The lists hold inode numbers. */
export interface RebaseOutcome {
  /** Inodes that the rebase has changed. */
  readonly touched: readonly number[];
  /** Directories that the batch created, each with the existing directory that took its place. */
  readonly merged: readonly (readonly [number, number])[];
  /** Directories that the batch created, and that are below .kiseki/recovered instead. The journal does not store them. */
  readonly recoveredDirectories?: readonly number[];
  /** Inodes that the batch deleted, and that still exist. */
  readonly surviving: readonly number[];
  /** Files whose content on the node is not the batch's. */
  readonly dropped: readonly number[];
  /** Some of the dropped files, each with its copy under .kiseki/recovered. */
  readonly copies: readonly (readonly [number, number])[];
  /** Files and directories whose next fsync fails. */
  readonly affected: readonly number[];
  /** See LossCounts. */
  readonly recovered: number;
  readonly discarded: number;
}

export const NO_CONFLICTS: RebaseOutcome = {
  touched: [],
  merged: [],
  surviving: [],
  dropped: [],
  copies: [],
  affected: [],
  recovered: 0,
  discarded: 0,
};
