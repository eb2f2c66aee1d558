/** The parsed options of `kiseki compact`. */
export interface CompactOptions {
  readonly json?: boolean;
}
