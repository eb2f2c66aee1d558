/** The parsed options of `kiseki trash`, and its resolved arguments. */
import type { NodeOptions } from "../shared/options/node-options.ts";
import type { Channel, Subject } from "../shared/places/place.ts";

export interface TrashListOptions extends Partial<NodeOptions> {
  readonly since?: string;
  readonly json?: boolean;
}

export interface TrashRestoreOptions extends TrashListOptions {
  readonly to?: string;
}

export interface TrashEmptyOptions extends Partial<NodeOptions> {
  readonly allUsers?: boolean;
  readonly json?: boolean;
}

export interface TrashTarget {
  readonly channel: Channel;
  readonly top: Subject;
  /** The destination. Without --to, it is the same as `top`. */
  readonly to: Subject;
}

export interface TrashAccess extends Partial<NodeOptions> {
  readonly to?: string;
  readonly writes: boolean;
}
