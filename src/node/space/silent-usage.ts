/** Counts the space that the node keeps only for unreachable mounts. coherence/sessions/silent-space.ts frees it. */
import type { ResponseOf } from "#common/protocol/messages.ts";
import type { Session } from "#node/coherence/sessions/session.ts";
import type { SessionTenant } from "#node/coherence/sessions/session-tenant.ts";
import { chargedBytes } from "#node/metadata/tables/chunk-charges.ts";
import { unlessCorrupt } from "#node/metadata/tables/errors.ts";
import type { ChunkUsage } from "./chunk-usage.ts";

type Usage = ResponseOf<"silentUsage">;

function isUnreachable(session: Session): boolean {
  return session.isDormant || session.meta === null || session.leaseLeftMs <= 0;
}

/** See the message `silentUsage`. `sessions` are the tenant's. @throws NodeError */
export async function silentUsage(
  tenant: SessionTenant & { readonly chunkUsage: ChunkUsage },
  sessions: readonly Session[],
): Promise<Usage> {
  const silent = sessions.filter(isUnreachable);
  const usage: Usage = { bytes: 0, inodes: 0, namespaces: [] };
  if (silent.length === 0) return usage;
  const storedBytes = tenant.chunkUsage.pendingOf(silent.map(({ id }) => id));
  const writers = Map.groupBy(
    silent.flatMap(({ id, namespaces }) => [...namespaces].map((ns) => ({ id, ns }))),
    ({ ns }) => ns,
  );
  for (const { name: ns, shard, unlinked } of tenant.namespaces()) {
    const owners = writers.get(ns)?.map(({ id }) => id) ?? [];
    if (owners.length === 0 && !unlinked.hasPreserved) continue;
    await unlessCorrupt(async () => {
      const inos = await unlinked.keptFor(isUnreachable, owners);
      if (inos.length === 0) return;
      const { recordBytes, chunks } = await shard.usageOfFiles(inos);
      for (const [name, bytes] of chunks) storedBytes.set(name, bytes);
      usage.bytes += recordBytes;
      usage.inodes += inos.length;
      usage.namespaces.push({
        ns,
        inodes: inos.length,
        bytes: chunks.values().reduce((sum, bytes) => sum + chargedBytes(bytes), recordBytes),
      });
    });
  }
  return { ...usage, bytes: storedBytes.values().reduce((sum, bytes) => sum + bytes, usage.bytes) };
}
