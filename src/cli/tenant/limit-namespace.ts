/** Implements `kiseki tenant limit --namespace`. */
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { originalName } from "#client/admin/namespace-limits.ts";
import { formatSize } from "#common/config/syntax/units.ts";
import { NAMESPACE_NAME_PATTERN } from "#common/protocol/limits.ts";
import type { ResponseOf } from "#common/protocol/messages.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { DEFAULT_NAMESPACE } from "#node/metadata/engine.ts";
import { parseRenamed } from "#node/metadata/renamed-text.ts";
import { humanCount } from "../shared/output/quantities.ts";

type Report = ResponseOf<"namespaceLimit">;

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

/** Formats a namespace's limits. Only a running node knows `used`. */
export function namespaceLine(
  tenant: string,
  namespace: string,
  limits: Report["limits"],
  used: Report["used"] | null,
  json: boolean,
): string {
  if (json) {
    const set = Object.fromEntries(Object.entries(limits).filter(([, limit]) => limit !== null));
    return JSON.stringify({ tenant, namespace, ...set, ...(used === null ? {} : { used }) });
  }
  const text = { bytes: formatSize, inodes: humanCount };
  const said = (["bytes", "inodes"] as const).map((what) => {
    const limit = limits[what] === null ? "no limit" : text[what](limits[what]);
    const amount = used?.[what] ?? null;
    return `${what} ${amount === null ? limit : `${text[what](amount)} of ${limit}`}`;
  });
  return [tenant, `namespace ${namespace}`, ...said].join("\t");
}
