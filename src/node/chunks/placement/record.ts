/**
 * Records which object store has a tenant's chunks. The record is one immutable object in the main store (--chunks). The operator
 * (place-tenant.ts) or the first node that uses the tenant creates it exclusively. Every node acts on the record that it reads back, so no
 * two can disagree.
 */
import { z } from "zod";
import { NodeError } from "#common/protocol/errors.ts";
import type { ObjectPlace } from "../objects/object-place.ts";

const recordSchema = z.strictObject({
  /**
   * The tenant's store, or null for the main store. Another store also holds `token`, which distinguishes it from a pool or bucket of the
   * same name elsewhere.
   */
  store: z.strictObject({ chunks: z.string(), token: z.string() }).nullable(),
});
export type PlacementRecord = z.infer<typeof recordSchema>;

/** No tenant's name begins with an underscore. */
function recordName(tenant: string): string {
  return `_placement/${tenant}.json`;
}

export function tokenName(tenant: string): string {
  return `_placement/${tenant}.token`;
}

/** The tenant's placement, or null if it is not decided yet. @throws NodeError */
export async function readRecord(main: ObjectPlace, tenant: string): Promise<PlacementRecord | null> {
  const text = await main.mark(recordName(tenant));
  if (text === null) return null;
  try {
    return recordSchema.parse(JSON.parse(text));
  } catch (error) {
    throw new NodeError("io", `${recordName(tenant)} in the object store is corrupt; it records the location of the tenant's chunks`, {
      cause: error,
    });
  }
}

/** @returns the record in force: `wanted`, unless another writer was first @throws NodeError */
export async function proposeRecord(main: ObjectPlace, tenant: string, wanted: PlacementRecord): Promise<PlacementRecord> {
  await main.setMark(`${JSON.stringify(wanted)}\n`, recordName(tenant));
  const record = await readRecord(main, tenant);
  if (record === null) throw new NodeError("io", `${recordName(tenant)} is missing from the object store right after it was written`);
  return record;
}

/** @throws NodeError: `place` is not the store that the record means */
export async function requireToken(place: ObjectPlace, tenant: string, store: NonNullable<PlacementRecord["store"]>): Promise<void> {
  if ((await place.mark(tokenName(tenant))) === store.token) return;
  throw new NodeError("io", `${store.chunks} is not the store that tenant ${tenant} was placed in; check its configuration and endpoint`);
}
