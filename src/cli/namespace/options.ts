/** The parsed options of `kiseki namespace`. */
import type { NodeOptions } from "../shared/options/node-options.ts";

export interface ListNamespacesOptions extends NodeOptions {
  readonly long?: boolean;
  readonly deleted?: boolean;
  readonly json?: boolean;
}

export interface ChangeNamespaceOptions extends NodeOptions {
  readonly json?: boolean;
}

export interface CreateNamespaceOptions extends ChangeNamespaceOptions {
  readonly owner?: string;
  readonly mode?: string;
  readonly bytes?: string;
  readonly inodes?: string;
  readonly ca?: string;
}

export interface DeleteNamespaceOptions extends ChangeNamespaceOptions {
  readonly keep: string;
  readonly force?: boolean;
}
