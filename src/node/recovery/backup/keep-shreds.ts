/** Repeats a shred in restored metadata that is older than the shred, and so still has the tenant's keys. */
import { listTenants, recordShredded, replaceRecord } from "#common/pki/cluster.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { NodeDatabase } from "#node/datadir/node-database.ts";

export function describeShred(tenant: string): string {
  return `tenant ${tenant} was shredded after the backup, and stays shredded; the backup still has its keys`;
}

function notRevivable(tenant: string): Error {
  return new Error(`--revive-shredded ${tenant}: the backup has no keys of this tenant; check the name, or restore an earlier full backup`);
}

/** `restored` are the tenants that the restore covers. @throws Error, one line */
export function requireRevivable(revived: readonly string[], restored: readonly string[]): void {
  const absent = revived.find((tenant) => !restored.includes(tenant));
  if (absent !== undefined) throw notRevivable(absent);
}

/**
 * Shreds the tenants in `known`, and those that the directory's own records call shredded, except for `revived`. No process may have the
 * directory open. Durable, and can be repeated.
 * @returns the tenants that the directory had, and that are now shredded @throws Error, one line; NodeError, PkiError
 */
export function keepShreds(directory: DataDirectory, known: Iterable<string>, revived: readonly string[] = []): string[] {
  const records = listTenants(directory.pki);
  const marked = records.filter(({ shredded }) => shredded !== undefined);
  const tenants = new Set([...known, ...marked.map(({ tenant }) => tenant)]).difference(new Set(revived));
  if (tenants.size === 0 && revived.length === 0) return [];
  using database = new NodeDatabase(directory.database);
  const lost = revived.find((tenant) => database.isShredded(tenant));
  if (lost !== undefined) throw notRevivable(lost);
  for (const { shredded: _, ...record } of marked) if (revived.includes(record.tenant)) replaceRecord(directory.pki, record);
  const affected: string[] = [];
  for (const tenant of tenants) {
    if (!database.isShredded(tenant) && (database.shred(tenant) > 0 || records.some((record) => record.tenant === tenant)))
      affected.push(tenant);
    recordShredded(directory.pki, tenant);
  }
  return affected;
}
