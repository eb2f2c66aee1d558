/** The parsed options of `kiseki stage`. */
import type { GivenOption } from "#common/config/mount-options.ts";

export interface StageOrder {
  /** The arguments. */
  readonly paths: readonly string[];
  readonly given: readonly GivenOption[];
  readonly datasets: readonly string[];
  readonly fromFiles: readonly string[];
  readonly timeout: string | undefined;
  readonly daemon: boolean;
  readonly verify: boolean;
  readonly keep: boolean;
  readonly linkInto: string | undefined;
  readonly protectsSnapshot: boolean;
  readonly deletesKept: readonly string[];
  readonly status: boolean;
  readonly releases: readonly string[];
  readonly releaseAll: boolean;
  readonly pool: string | undefined;
  readonly json: boolean;
}
