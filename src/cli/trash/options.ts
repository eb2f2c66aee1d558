/** The parsed options of `kiseki trash`. */
export interface TrashListOptions {
  readonly since?: string;
  readonly json?: boolean;
}

export interface TrashRestoreOptions extends TrashListOptions {
  readonly to?: string;
}

export interface TrashEmptyOptions {
  readonly allUsers?: boolean;
  readonly json?: boolean;
}
