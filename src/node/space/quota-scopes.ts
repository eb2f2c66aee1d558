/**
 * The scopes of namespaces' quotas, in DIR/quota-scopes.json: { "<tenant>": { "<original name>": "all" | "live" } }. They are not in
 * limits.json, because an earlier release refuses an unknown field there, and then accepts no data. It ignores this file.
 */

import { z } from "zod";
import { type FileFormat, loadFile } from "#common/config/reloaded-file.ts";
import { parseJson } from "#common/config/syntax/text-file.ts";
import { messageOf } from "#common/message-of.ts";
import { impliedScope, QUOTA_SCOPES, type QuotaScope } from "#common/protocol/model/volumes.ts";
import { changeFile } from "#node/datadir/change-file.ts";

/** A map has no inherited keys, such as "constructor", which is a valid name. */
function mapOf<T>(value: z.ZodType<T>): z.ZodType<Map<string, T>> {
  return z.record(z.string(), value).transform((record) => new Map(Object.entries(record)));
}

export type TenantScopes = ReadonlyMap<string, QuotaScope>;
export type Scopes = ReadonlyMap<string, TenantScopes>;

const fileSchema = mapOf(mapOf(z.enum(QUOTA_SCOPES)));
export const SCOPES_FORMAT: FileFormat<Scopes> = { absent: new Map(), parse: (bytes) => parseJson(bytes, fileSchema) };

/** A quota of an earlier release has no stored scope until its next change. */
export function scopeOf(scopes: TenantScopes | undefined, ns: string): QuotaScope {
  return scopes?.get(ns) ?? impliedScope(ns);
}

/** @throws Error, one line */
function readScopes(path: string): Scopes {
  try {
    return loadFile(path, SCOPES_FORMAT);
  } catch (error) {
    throw new Error(`${path}: ${messageOf(error)}; correct or delete the file`, { cause: error });
  }
}

interface ScopeChange {
  readonly tenant: string;
  readonly ns: string;
  readonly scope: QuotaScope;
  /** The entries of other namespaces are dropped unless this holds. */
  readonly isNeeded: (ns: string) => boolean;
}

/** Gives a quota its scope, unless it has one. @throws Error, one line, or the system's */
export async function storeScope(path: string, { tenant, ns, scope, isNeeded }: ScopeChange): Promise<void> {
  const isOrdinary = scope === "all" && impliedScope(ns) === "all";
  if (isOrdinary || readScopes(path).get(tenant)?.has(ns) === true) return;
  await changeFile(path, () => {
    const all = new Map(readScopes(path));
    const remaining = [...(all.get(tenant) ?? [])].filter(([name]) => isNeeded(name));
    all.set(tenant, new Map([[ns, scope], ...remaining]));
    return `${JSON.stringify(all, (_key, value: unknown) => (value instanceof Map ? Object.fromEntries(value) : value), 2)}\n`;
  });
}
