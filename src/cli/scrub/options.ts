/** The parsed options of `kiseki scrub`. */

export interface ScrubCommandOptions {
  readonly cacheDir?: string;
  readonly cacheShared?: string;
  readonly cacheSharedTtl?: string;
  readonly makeSpace?: string;
  /** UID:GID, from root's scrub for its child. */
  readonly owner?: string;
  readonly watch?: string;
  readonly dryRun?: boolean;
  readonly json?: boolean;
}
