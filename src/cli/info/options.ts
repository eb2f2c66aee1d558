/** The parsed options of `kiseki info`. */
import type { NodeOptions } from "../shared/options/node-options.ts";

export interface InfoOptions extends Partial<NodeOptions> {
  readonly json?: boolean;
}
