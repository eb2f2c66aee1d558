/** The passes of one run of a move. A run before the switch reports every chunk that would make the switch fail. */
import { retiredShard } from "#node/metadata/sqlite/engine.ts";
import { TenantChunkIds } from "#node/metadata/tables/chunk-id-set.ts";
import type { Fault } from "../copy-chunks.ts";
import { type CopyCounts, copyStore, NOTHING_COPIED, type StoreCopy } from "./copy-store.ts";

/** @throws Error, one line; the stores' errors, and the reason of `stop` */
export async function copyAndCheck(job: StoreCopy): Promise<CopyCounts> {
  const { site, journal, isSwitch, onCorruption } = job;
  using referenced = new TenantChunkIds();
  // The bulk may take days, so the references are read afterwards. The second pass meets its faults again.
  const bulk = isSwitch ? NOTHING_COPIED : await copyStore(job, referenced, () => undefined);
  const references = await site.references(journal);
  for await (const { tenant, ids } of references.pages) for (const id of ids) referenced.of(tenant).add(id);

  let damages = 0;
  const report = (tenant: string, id: string, fault: Fault): void => {
    damages++;
    onCorruption(`tenant ${tenant}: chunk ${id} ${fault}`);
  };
  using missing = new TenantChunkIds();
  using corrupt = new TenantChunkIds();
  const onFault = (tenant: string, id: string, fault: Fault): void => {
    const bytes = Uint8Array.fromHex(id);
    if (referenced.of(tenant).has(bytes)) (fault === "is missing" ? missing : corrupt).of(tenant).add(bytes);
    // A running node may have collected garbage since the listing.
    else if (!references.isExact && (isSwitch || fault !== "is missing")) report(tenant, id, fault);
  };
  const counts = await copyStore(job, referenced, onFault, bulk);
  if (missing.total + corrupt.total > 0) await reportReferenced(job, missing, corrupt, report);
  return { ...counts, damages };
}

/** Reads the references again, to name the namespaces. A single node's chunk may also be missing because its file was just deleted. */
async function reportReferenced(
  { site, journal, onCorruption }: StoreCopy,
  missing: TenantChunkIds,
  corrupt: TenantChunkIds,
  report: (tenant: string, id: string, fault: Fault) => void,
): Promise<void> {
  using reported = new TenantChunkIds();
  const users = new Set<string>();
  const reportOnce = (tenant: string, id: Uint8Array): void => {
    if (!reported.of(tenant).has(id)) report(tenant, id.toHex(), missing.of(tenant).has(id) ? "is missing" : "fails its checksum");
    reported.of(tenant).add(id);
  };
  const references = await site.references(journal);
  if (!references.isExact) for (const [tenant, ids] of [...missing, ...corrupt]) for (const id of ids) reportOnce(tenant, id);
  for await (const { tenant, shard, ids } of references.pages) {
    for (const id of ids.filter((one) => missing.of(tenant).has(one) || corrupt.of(tenant).has(one))) {
      if (shard !== null) users.add(`tenant ${tenant}: ${describeUser(shard)}`);
      reportOnce(tenant, id);
    }
  }
  for (const line of users) onCorruption(line);
}

function describeUser(shard: string): string {
  const deleted = retiredShard(shard);
  if (deleted === null) return `namespace ${shard} uses such a chunk`;
  return `the deleted namespace ${deleted.namespace} uses such a chunk; kiseki fsck sees it only after kiseki namespace undelete`;
}
