/** The options of kiseki stats, as commander hands them over. */
export interface StatsOptions {
  readonly interval: string;
  readonly count?: string;
  readonly operations?: boolean;
  readonly json?: boolean;
}
