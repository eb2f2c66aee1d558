/** What staging tells its caller. The control socket passes all of it on, so the fields are a released interface. */

export interface StagedDataset {
  /** The dataset's absolute path, in the tree that a mount shows. */
  readonly path: string;
  readonly state: "staging" | "complete" | "incomplete";
  readonly files: number;
  readonly bytes: number;
  /** The time of staging, in ISO 8601; null until staging is complete. */
  readonly stagedAt: string | null;
  /** The id of the kept pool that has the dataset. Absent: the process's own pool has it. */
  readonly keptPool?: string;
  /** Present if the dataset is only warmed, and shows other mounts' changes. */
  readonly warmed?: true;
}

/** Links with unstaged targets are listed up to this number, and only counted beyond it. */
export const LINKS_NAMED_MAX = 20;

/** A symbolic link of a dataset whose target is not staged. */
export interface UnstagedLink {
  readonly path: string;
  readonly target: string;
  /** Why the target is not staged. "ancestor": the target is a directory that contains the dataset. */
  readonly reason: "outside" | "dangling" | "loop" | "ancestor";
}

export interface StageProgress {
  /** Known when the walk has ended: their number, and the first of them. */
  unstagedLinks?: { count: number; first: UnstagedLink[] };
  /** Running totals, which grow while the directories are walked. */
  files: number;
  bytes: number;
  filesDone: number;
  bytesDone: number;
  /** The walk is over: files and bytes are final. */
  walked: boolean;
  /** Present while this is the progress of another process, which stages the same dataset into cache_shared. */
  waiting?: true;
}

/** The caller's side of one run. */
export interface RunOptions {
  readonly signal: AbortSignal;
  /** Whether to read the data that is staged already, and fetch the corrupt part again. */
  readonly verifies: boolean;
  /** Called about ten times a second, and once at the end. */
  readonly onProgress: (progress: StageProgress) => void;
}

/** The dataset is missing, or in a state that forbids the request. The message is ready for the user. */
export class StagingRefusal extends Error {
  override readonly name = "StagingRefusal";
  readonly code: "not_found" | "conflict";

  constructor(code: StagingRefusal["code"], message: string) {
    super(message);
    this.code = code;
  }
}
