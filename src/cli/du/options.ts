/** The parsed options of `kiseki du`. */
import type { NodeOptions } from "../shared/options/node-options.ts";

export interface DuOptions extends Partial<NodeOptions> {
  readonly human?: boolean;
  readonly depth: string;
  readonly byOwner?: boolean;
  readonly physical?: boolean;
  readonly json?: boolean;
}
