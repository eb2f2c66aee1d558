/**
 * Quotas in DIR/limits.json: { "<tenant>": { bytes, inodes, namespaces, perNamespace: { "<original name>": { bytes, inodes } } } }, each
 * optional. A running node reloads the file when it is edited. If it is unreadable, the previous limits stay in force.
 * If there were none since the node started, every limit is 0: tenants can read and delete, but not add.
 */

import { z } from "zod";
import { type FileFormat, loadFile, ReloadedFile } from "#common/config/reloaded-file.ts";
import { parseJson } from "#common/config/syntax/text-file.ts";
import { messageOf } from "#common/message-of.ts";
import { NAMESPACE_NAME_PATTERN, TENANT_NAME_PATTERN } from "#common/protocol/limits.ts";
import { COUNTED } from "#common/protocol/messages/space.ts";
import { impliedScope, QUOTA_SCOPES } from "#common/protocol/model/volumes.ts";
import { changeFile } from "#node/datadir/change-file.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { SCOPES_FORMAT, type Scopes, storeScope, type TenantScopes } from "./quota-scopes.ts";

const count = z.int().nonnegative();
const namespaceSchema = z.strictObject({ bytes: count.optional(), inodes: count.optional() });
const limitsSchema = namespaceSchema.extend({
  namespaces: count.optional(),
  perNamespace: z.record(z.string().regex(NAMESPACE_NAME_PATTERN), namespaceSchema).optional(),
});
const fileSchema = z.record(z.string().regex(TENANT_NAME_PATTERN), limitsSchema);

/** Only LimitsStore adds `scopes`. */
export type TenantLimits = z.infer<typeof limitsSchema> & { readonly scopes?: TenantScopes };
export type NamespaceLimits = z.infer<typeof namespaceSchema>;

/** Minimum interval between checks of the file. */
const LOOK_MS = 500;
/** The limits of a deleted namespace stay, unless its tenant has more such entries than this. All tenants share the file, which has a maximum size. */
const STALE_ENTRIES_MAX = 100;
const NONE: TenantLimits = {};
const CLOSED: TenantLimits = { bytes: 0, inodes: 0, namespaces: 0 };

const FORMAT: FileFormat<Record<string, TenantLimits>> = { absent: {}, parse: (bytes) => parseJson(bytes, fileSchema) };

/** @throws Error, one line */
export function readLimits(path: string): Record<string, TenantLimits> {
  try {
    return { ...loadFile(path, FORMAT) };
  } catch (error) {
    throw new Error(`${path}: ${messageOf(error)}; correct the file, or delete it to remove all limits`, { cause: error });
  }
}

export function limitsOfNamespace({ perNamespace }: TenantLimits, ns: string): NamespaceLimits {
  return perNamespace !== undefined && Object.hasOwn(perNamespace, ns) ? (perNamespace[ns] ?? NONE) : NONE;
}

const changedCount = count.nullable().optional();
/** For each limit, null removes it and undefined leaves it unchanged. With `ns`, the limits are those of that namespace. */
export const limitsChangeSchema = z.strictObject({
  bytes: changedCount,
  inodes: changedCount,
  namespaces: changedCount,
  ns: z.string().regex(NAMESPACE_NAME_PATTERN).optional(),
  /** The scope for a namespace that has no quota yet. The default is "all". */
  scope: z.enum(QUOTA_SCOPES).optional(),
});
export type LimitsChange = Readonly<z.infer<typeof limitsChangeSchema>> & {
  /** The tenant's namespaces, with the deleted ones that can be restored. Only a running node knows them. */
  readonly existing?: (() => ReadonlySet<string>) | undefined;
};

function changed<T extends TenantLimits>(limits: T, change: LimitsChange): T {
  const result = { ...limits };
  for (const what of COUNTED) {
    const value = change[what];
    if (value === null) delete result[what];
    else if (value !== undefined) result[what] = value;
  }
  return result;
}

/** Leaves no empty entry, because a release without namespace quotas refuses the field. */
function changedNamespace(limits: TenantLimits, ns: string, change: LimitsChange): TenantLimits {
  const { perNamespace, ...own } = limits;
  const all = Object.entries({ ...perNamespace, [ns]: changed(limitsOfNamespace(limits, ns), change) });
  const limited = all.filter(([, of]) => Object.keys(of).length > 0);
  const existing = change.existing?.();
  const current = limited.filter(([name]) => existing?.has(name) ?? true);
  const remaining = limited.length - current.length > STALE_ENTRIES_MAX ? current : limited;
  return remaining.length === 0 ? own : { ...own, perNamespace: Object.fromEntries(remaining) };
}

/** Changes one tenant's limits. @throws Error, one line, or the system's */
export async function changeLimits(path: string, tenant: string, change: LimitsChange): Promise<TenantLimits> {
  let limits: TenantLimits = {};
  await changeFile(path, () => {
    const all = readLimits(path);
    const before = { ...all[tenant] };
    limits = change.ns === undefined ? changed(before, change) : changedNamespace(before, change.ns, change);
    if (Object.keys(limits).length === 0) delete all[tenant];
    else all[tenant] = limits;
    return `${JSON.stringify(all, null, 2)}\n`;
  });
  return limits;
}

/** Call before changeLimits, so that a quota is never in force with another scope. @throws as changeLimits */
export async function settleScope(directory: DataDirectory, tenant: string, { ns, scope = "all", existing }: LimitsChange): Promise<void> {
  if (ns === undefined) return;
  const { perNamespace = {} } = readLimits(directory.limits)[tenant] ?? {};
  const hasQuota = (name: string): boolean => Object.hasOwn(perNamespace, name);
  const isNeeded = (name: string): boolean => hasQuota(name) || (existing?.().has(name) ?? true);
  await storeScope(directory.quotaScopes, { tenant, ns, scope: hasQuota(ns) ? impliedScope(ns) : scope, isNeeded });
}

export class LimitsStore {
  readonly #onProblem: (problem: string) => void;
  readonly #file: ReloadedFile<Record<string, TenantLimits>>;
  readonly #scopes: ReloadedFile<Scopes>;
  #lookedMs = Number.NEGATIVE_INFINITY;
  #onChange: () => void = () => {};

  constructor(directory: DataDirectory, onProblem: (problem: string) => void) {
    this.#onProblem = onProblem;
    this.#file = new ReloadedFile(directory.limits, FORMAT);
    this.#scopes = new ReloadedFile(directory.quotaScopes, SCOPES_FORMAT);
  }

  /** The problem that kiseki status shows, or null if the file is in force. */
  get problem(): string | null {
    this.#look();
    const { failure, value } = this.#file;
    if (failure === null)
      return this.#scopes.failure === null ? null : `quota-scopes.json can't be read; correct or delete it: ${this.#scopes.failure}`;
    const instead = value === null ? "no tenant can add data until it is corrected" : "the previous limits stay in force";
    return `limits.json can't be read, so ${instead}: ${failure}`;
  }

  /** Polls the file, and calls `onChange` when it changes. Returns a function that stops polling. */
  watch(onChange: () => void): () => void {
    this.#onChange = onChange;
    const timer = setInterval(() => this.#look(), LOOK_MS);
    timer.unref();
    return () => clearInterval(timer);
  }

  of(tenant: string): TenantLimits {
    this.#look();
    const limits = this.#file.value === null ? CLOSED : (this.#file.value[tenant] ?? NONE);
    const scopes = this.#scopes.value?.get(tenant);
    return scopes === undefined ? limits : { ...limits, scopes };
  }

  /** Reads the file at once, if it has changed. */
  reload(): void {
    this.#lookedMs = Number.NEGATIVE_INFINITY;
    this.#look();
  }

  #look(): void {
    const now = performance.now();
    if (now - this.#lookedMs < LOOK_MS) return;
    this.#lookedMs = now;
    if (![this.#file.refresh(), this.#scopes.refresh()].includes(true)) return;
    const { problem } = this;
    if (this.#file.failure === null) this.#onChange();
    if (problem !== null) this.#onProblem(problem);
  }
}
