/** Examines and reports one chunk, for scrubs and sweeps. */
import type { Logger } from "#common/log.ts";
import type { Findings } from "#node/health/findings.ts";
import { unlessCorrupt } from "#node/metadata/tables/errors.ts";
import type { Tenant } from "#node/tenant/tenant.ts";

interface ChunkFault {
  readonly damage: string;
  readonly isReferenced: boolean;
}

/** A chunk's fault, or null if the chunk is intact, or was deleted rightly. @throws NodeError */
export async function faultOf(tenant: Tenant, id: Uint8Array): Promise<ChunkFault | null> {
  const damage = (await tenant.chunks.exists(id)) ? await tenant.chunks.verify(id) : "it is missing";
  if (damage === null) return null;
  const isReferenced = (await unlessCorrupt(() => tenant.references([id], 0)))?.referenced.size !== 0;
  // Read it again: it may have been deleted and uploaded meanwhile.
  const isFaulty = (await tenant.chunks.exists(id)) ? (await tenant.chunks.verify(id)) !== null : isReferenced;
  return isFaulty ? { damage, isReferenced } : null;
}

/** Logs the fault, which becomes a finding if the chunk is referenced. Returns false, and does neither, if there are too many findings. */
export function reportFault({ name }: Tenant, id: Uint8Array, fault: ChunkFault, findings: Findings, logger: Logger): boolean {
  if (fault.isReferenced && !findings.addChunk({ tenant: name, id: id.toHex() })) return false;
  logger.error(
    { tenant: name, chunk: id.toHex(), damage: fault.damage },
    "a stored chunk is corrupt or missing; kiseki fsck --data lists the affected files",
  );
  return true;
}
