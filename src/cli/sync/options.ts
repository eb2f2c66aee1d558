/** The parsed options of `kiseki sync`. */
import type { FilterRule } from "#client/sync/filter.ts";
import type { NodeOptions } from "../shared/options/node-options.ts";

/** A pattern, or the file of an --exclude-from. */
export type GivenRule = FilterRule | { readonly file: string };

export interface SyncCommandOptions extends Partial<NodeOptions> {
  readonly delete?: boolean;
  readonly deleteBefore?: boolean;
  readonly maxDelete?: string;
  readonly trashDays?: string;
  readonly filesFrom?: string;
  readonly from0?: boolean;
  readonly recursive?: boolean;
  readonly oneFileSystem?: boolean;
  readonly force?: boolean;
  readonly checksum?: boolean;
  readonly verify?: boolean;
  readonly dryRun?: boolean;
  readonly shard?: string;
  readonly bwlimit?: string;
  readonly verbose?: boolean;
  readonly json?: boolean;
  /** --include, --exclude and --exclude-from, in their order. */
  readonly rules: readonly GivenRule[];
}
