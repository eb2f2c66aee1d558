/** The parsed options of `kiseki du`. */
export interface DuOptions {
  readonly human?: boolean;
  readonly depth: string;
  readonly byOwner?: boolean;
  readonly physical?: boolean;
  readonly json?: boolean;
}
