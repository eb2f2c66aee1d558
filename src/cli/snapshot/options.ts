/** The parsed options of `kiseki snapshot`. */
import type { NodeOptions } from "../shared/options/node-options.ts";

export interface SnapshotOptions extends Partial<NodeOptions> {
  readonly namespace?: string;
  readonly json?: boolean;
}

export interface CreateSnapshotOptions extends SnapshotOptions {
  readonly keep?: string;
  readonly prefix?: string;
}

export interface DeleteSnapshotOptions extends SnapshotOptions {
  readonly force?: boolean;
}

export interface HoldOptions extends SnapshotOptions {
  readonly tag: string;
}

export interface RestoreSnapshotOptions extends SnapshotOptions {
  readonly undo: boolean;
}
