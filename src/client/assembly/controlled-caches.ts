/** The caches of a client, as the control socket shows them. */

import { NOTHING_YIELDED } from "#client/cache/disk/space-sharing.ts";
import { publicPath } from "#client/cache/pool/directory-handle.ts";
import { isEncryptedPool } from "#client/cache/pool/pool-id.ts";
import { ControlError, type ControlledCaches } from "#client/control/control.ts";
import type { CacheStats } from "#client/control/stats.ts";
import type { ExclusiveStats } from "#client/fs/shard/write-behind.ts";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import type { Client } from "./open-client.ts";

/** `exclusive`: write-behind statistics of each namespace, null if it is off. `journalBytes`: the journal's share of the memory cache. */
export function controlledCaches(
  client: Client,
  exclusive: () => readonly (ExclusiveStats | null)[] = () => [],
  journalBytes = 0,
): ControlledCaches {
  const { arena, disk, node, policy, settings, staging, store, lifecycle, transfer } = client;
  const pool = client.pool && { id: client.pool.id, path: publicPath(client.pool.path), encrypted: isEncryptedPool(client.pool.id) };
  const datasets = (): CacheStats["datasets"] => [...(staging?.datasets() ?? [])];
  return {
    pool,
    stats: (identity) => {
      const { l1Hits, l2Hits, misses, bypasses, latency } = store.reads;
      const entries = arena.cachedCount;
      const l2 = disk?.stats() ?? null;
      return {
        ...identity,
        mode: settings.cacheMode,
        pool,
        policy: { ...policy },
        reads: { l1Hits, l2Hits, misses, bypasses },
        latency: { l1: latency.l1.snapshot(), l2: latency.l2.snapshot(), canonical: latency.canonical.snapshot() },
        l1: { maxBytes: arena.cellCount * BLOCK_BYTES + journalBytes, bytes: entries * BLOCK_BYTES, entries, evictions: arena.evictions },
        l2: l2 && { ...l2, outOfUse: client.poolRepair?.failure ?? l2.outOfUse },
        datasets: datasets(),
        wipes: { ...lifecycle.wipes },
        node: {
          lies: node.lies,
          connected: node.connected,
          lostSince: node.lostSince?.toISOString() ?? null,
          refusal: node.refusal,
          credentialsExpire: client.expiry.end.toISOString(),
          credentialsState: client.expiry.state,
          renewalFailure: client.renewal.failure,
          unusedAccess: client.renewal.unusedAccess,
          ...(client.keys.grant === undefined ? {} : { isGrant: true }),
        },
        exclusive: sumOf(exclusive().filter((stats) => stats !== null)),
        transport: { fabric: transfer.fabric, ...transfer.totals },
      };
    },
    wipe: async () => {
      const before = { l1Bytes: arena.cachedCount * BLOCK_BYTES, l2Bytes: disk?.stats().bytes ?? 0, datasets: datasets().length };
      await lifecycle.wipe();
      return before;
    },
    yieldSpace: async (bytes) => {
      const isStaging = datasets().some(({ state }) => state === "staging");
      return (await disk?.sharing.yield(bytes, isStaging)) ?? NOTHING_YIELDED;
    },
    staging: () => {
      if (staging !== null) return staging;
      const why = policy.staging_enabled ? "there is no disk cache to stage into" : "the cache policy does not allow staging";
      throw new ControlError("conflict", why);
    },
  };
}

function sumOf(each: readonly ExclusiveStats[]): ExclusiveStats | null {
  if (each.length === 0) return null;
  const sum = (field: keyof ExclusiveStats): number => each.reduce((total, stats) => total + stats[field], 0);
  return { held: sum("held"), recalled: sum("recalled"), refused: sum("refused"), unsent: sum("unsent"), lost: sum("lost") };
}
