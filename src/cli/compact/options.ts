/** The parsed options of `kiseki compact`. */
import type { NodeOptions } from "../shared/options/node-options.ts";

export interface CompactOptions extends Partial<NodeOptions> {
  readonly json?: boolean;
}
