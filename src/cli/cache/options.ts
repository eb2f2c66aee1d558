/** The parsed options of `kiseki cache`. */

export interface CacheStatsOptions {
  readonly json?: boolean;
  /** The refresh interval; true means every two seconds. */
  readonly watch?: string | true;
}

export interface CacheWipeOptions {
  readonly json?: boolean;
}
