/** Finds the namespace for `kiseki tenant limit --namespace` without a running node. */
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { originalName } from "#client/admin/namespace-limits.ts";
import { NAMESPACE_NAME_PATTERN } from "#common/protocol/limits.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { DEFAULT_NAMESPACE } from "#node/metadata/engine.ts";
import { parseRenamed } from "#node/metadata/renamed-text.ts";

/** The original name of a namespace in a single node's data directory. @throws CommandError, NodeError */
export function namespaceIn(directory: DataDirectory, tenant: string, name: string): string {
  const path = join(directory.tenants, tenant);
  const file = join(path, "renamed.json");
  const renamed = existsSync(file) ? parseRenamed(readFileSync(file, "utf8")) : null;
  const candidates = [...(renamed?.names.map(({ ns }) => ns) ?? []), ...(NAMESPACE_NAME_PATTERN.test(name) ? [name] : [])];
  // The node creates a tenant's first namespace at its first contact.
  const existing = existsSync(path) ? candidates.filter((ns) => existsSync(join(path, "namespaces", ns))) : [DEFAULT_NAMESPACE];
  return originalName(tenant, name, existing, renamed);
}
