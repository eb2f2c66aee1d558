/**
 * Rule 6 of deletion-fence.ts: finds the names of a tenant's chunks after the ledger was lost or rolled back. It deletes nothing.
 *
 * `cluster recover` runs it, and a restored single node at its first start. It copies the few chunks that a late deletion may still hit.
 */

import { NodeError } from "#common/protocol/errors.ts";
import { SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { namesByNumber } from "../chunk-names.ts";
import type { ChunkStore, ChunkStores } from "../chunk-store.ts";
import { pagesOfParts } from "../listing.ts";
import type { StoreRecords } from "../store-records.ts";
import type { FenceLedger } from "./deletion-fence.ts";
import { DeletionNotices } from "./deletion-notices.ts";
import type { OwnLedger } from "./own-ledger.ts";

/** The name number of each chunk that needs one, by hexadecimal id. @throws NodeError, and the reason of `stop` */
export async function recoverNames(
  stores: Pick<ChunkStores, "of">,
  records: StoreRecords,
  tenant: string,
  stop?: AbortSignal,
): Promise<Map<string, number>> {
  const unsafe = await new DeletionNotices(records, tenant).read();
  const stored = new Map<string, number>();
  const source = stores.of(
    tenant,
    namesByNumber((id) => stored.get(id)),
  );
  for await (const page of pagesOfParts((part) => source.listPart(part))) {
    stop?.throwIfAborted();
    for (const { id, nameNumber } of page) {
      const hex = id.toHex();
      if (nameNumber > 0 || unsafe.has(hex)) stored.set(hex, Math.max(nameNumber, stored.get(hex) ?? 0));
    }
  }
  const numbers = new Map(stored);
  const target = stores.of(
    tenant,
    namesByNumber((id) => numbers.get(id)),
  );
  for (const [id, unsafeNumber] of unsafe) {
    stop?.throwIfAborted();
    const storedNumber = stored.get(id);
    if (storedNumber !== undefined && storedNumber > unsafeNumber) continue;
    numbers.set(id, unsafeNumber + 1);
    // The recovered metadata may refer to it: it is older than the deletion, or the notice has stayed by mistake.
    if (storedNumber !== undefined && !(await copy(source, target, Uint8Array.fromHex(id)))) numbers.set(id, storedNumber);
  }
  return new Map([...numbers].filter(([, number]) => number > 0));
}

/** Copies a chunk. Returns false if the chunk must keep its name, because a copy is impossible. */
async function copy(source: ChunkStore, target: ChunkStore, id: Uint8Array): Promise<boolean> {
  try {
    const { bytes, release } = await source.get(id, 0, SEALED_CHUNK_MAX_BYTES);
    await target.put(id, bytes);
    release?.();
    return true;
  } catch (error) {
    if (!(error instanceof NodeError) || error.code === "io") throw error;
    return error.code === "not_found";
  }
}

/**
 * Recovers the chunk names for a single node's directory. A "copied" one has current metadata, and can lack only the original's last
 * deletions, so the store is listed only if there are any.
 * @throws NodeError
 */
export async function recoverOwnNames(
  ledger: OwnLedger,
  stores: ChunkStores,
  tenants: readonly string[],
  origin: "restored" | "copied",
): Promise<void> {
  const { records } = stores;
  if (records === undefined) return;
  for (const tenant of tenants) {
    if (origin === "copied" && (await coversNotices(ledger.ledgerOf(tenant), new DeletionNotices(records, tenant)))) continue;
    await ledger.rename(tenant, await recoverNames(stores, records, tenant));
  }
}

async function coversNotices(ledger: FenceLedger, notices: DeletionNotices): Promise<boolean> {
  const marked = new Set((await ledger.marks()).ids);
  return (await notices.read()).entries().every(([id, number]) => number < ledger.numberOf(id) + Number(marked.has(id)));
}
