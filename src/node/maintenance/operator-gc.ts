/** A sweep that the operator asks for on the node's host, where the safeguards can be overruled. Tenants cannot do that. */
import { z } from "zod";
import type { GcReport } from "#common/protocol/messages.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import type { GarbageCollector } from "./gc.ts";

export const operatorGcSchema = z.object({
  dryRun: z.boolean(),
  force: z.boolean(),
  takeStore: z.boolean(),
  /** Limits `force`; null: it applies to all tenants. */
  tenant: z.string().nullable(),
});
export type OperatorGc = z.infer<typeof operatorGcSchema>;

export interface TenantSwept {
  readonly tenant: string;
  readonly report: GcReport;
  /** Why nothing was deleted: the report is then that of a dry run. */
  readonly objection: string | null;
  /** One line on the referenced chunks that the store lacks. */
  readonly loss: string | null;
}

/** @throws NodeError */
export async function sweepForOperator(
  collector: GarbageCollector,
  tenants: ReadonlyMap<string, Tenant>,
  { dryRun, force, tenant: forced }: OperatorGc,
  graceMs: number,
): Promise<TenantSwept[]> {
  if (force && forced !== null && !tenants.has(forced)) throw new Error(`this node does not serve tenant ${forced}`);
  const swept: TenantSwept[] = [];
  for (const tenant of [...tenants.values()]) {
    const isForced = force && (forced ?? tenant.name) === tenant.name;
    const objection = dryRun || isForced ? null : await collector.checkComplete(tenant, graceMs);
    const report = await collector.sweepAll(tenant, { graceMs, dryRun: dryRun || objection !== null, force: isForced });
    swept.push({ tenant: tenant.name, report, objection, loss: collector.lossOf(tenant) });
  }
  return swept;
}
