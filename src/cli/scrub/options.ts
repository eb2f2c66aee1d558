/** The parsed options of `kiseki scrub`. */

export interface ScrubCommandOptions {
  readonly cacheDir?: string;
  readonly cacheShared?: string;
  readonly cacheSharedTtl?: string;
  readonly makeSpace?: string;
  readonly watch?: string;
  readonly dryRun?: boolean;
  readonly json?: boolean;
}
