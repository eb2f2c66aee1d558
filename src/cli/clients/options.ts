/** The parsed options of `kiseki clients`. */
import type { NodeOptions } from "../shared/options/node-options.ts";

export const GROUPINGS = ["client", "label", "job", "host", "namespace"] as const;
export const ORDERS = ["load", "requests", "written", "read", "cpu"] as const;

export interface ClientsOptions extends NodeOptions {
  readonly ca?: string;
  readonly watch?: boolean;
  readonly by?: (typeof GROUPINGS)[number];
  readonly sort: (typeof ORDERS)[number];
  readonly interval: string;
  readonly count?: string;
  readonly top?: string;
  readonly json?: boolean;
}
