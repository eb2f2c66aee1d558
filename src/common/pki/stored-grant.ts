/** The record of an issued grant, as disks, etcd and backups store it: one line of JSON. */
import { z } from "zod";
import { parseJson } from "#common/config/syntax/text-file.ts";
import { SERIAL_PATTERN } from "#common/protocol/messages/grants.ts";
import type { ListedGrant, RenamedNamespaces } from "#common/protocol/messages.ts";
import { calledNow } from "#common/protocol/model/renamed-namespaces.ts";

const PATH_PATTERN = /^grants\/([a-z0-9][a-z0-9._-]*)\/([0-9a-f]+)\.json$/;

const recordSchema = z.object({
  serial: z.string().regex(SERIAL_PATTERN),
  label: z.string(),
  createdMs: z.int(),
  expiresMs: z.int(),
  /** `ns` is the namespace's original name. 0.3.0 recorded only `name`, the name at the time of issue. */
  namespaces: z.array(z.object({ name: z.string(), isWritable: z.boolean(), snapshot: z.string(), ns: z.string().optional() })),
  allowsSnapshots: z.boolean().exactOptional(),
  /** The serial number of the grant's issuer. Absent: the holder of the CA has signed it. */
  issuer: z.string().optional(),
});
export type StoredGrant = z.infer<typeof recordSchema>;

export interface TenantGrant {
  readonly tenant: string;
  readonly record: StoredGrant;
}

/** Identifies a record among those of all tenants. */
export function grantName(tenant: string, serial: string): string {
  return `${serial}/${tenant}`;
}

export function parseGrantName(name: string): { tenant: string; serial: string } {
  const [serial = "", tenant = ""] = name.split("/");
  return { tenant, serial };
}

/** The path of a record that is a file, relative to the pki directory. */
export function grantPath(tenant: string, serial: string): string {
  return `grants/${tenant}/${serial}.json`;
}

/** The name of the record at this path; null: it is not the path of a record. */
export function grantNameOfPath(path: string): string | null {
  const [, tenant, serial] = PATH_PATTERN.exec(path) ?? [];
  return tenant === undefined || serial === undefined ? null : grantName(tenant, serial);
}

export function grantText(record: StoredGrant): string {
  return `${JSON.stringify(record)}\n`;
}

/** Parses a grant's record. Returns null if a crash has left it incomplete, or the name is not its own. */
export function parseGrant(name: string, content: Uint8Array | string): TenantGrant | null {
  const { tenant } = parseGrantName(name);
  try {
    const record = typeof content === "string" ? recordSchema.parse(JSON.parse(content)) : parseJson(content, recordSchema);
    return grantNameOfPath(grantPath(tenant, record.serial)) === name ? { tenant, record } : null;
  } catch {
    return null;
  }
}

/** Ties each namespace to the one that has its name at present, unless it is tied already. */
export function withOriginalNames(record: StoredGrant, renamed: RenamedNamespaces | null): StoredGrant {
  const originalOf = (name: string): string => renamed?.names.find((entry) => entry.name === name)?.ns ?? name;
  return { ...record, namespaces: record.namespaces.map((one) => ({ ...one, ns: one.ns ?? originalOf(one.name) })) };
}

/** The grant as listings show it. */
export function withCurrentNames(record: StoredGrant, renamed: RenamedNamespaces | null): Omit<ListedGrant, "isRevoked"> {
  const { namespaces } = withOriginalNames(record, renamed);
  return { ...record, namespaces: namespaces.map(({ ns = "", ...one }) => ({ ...one, name: calledNow(renamed, ns) })) };
}
