/** The caches of a client, as the control socket shows them. */

import { NOTHING_YIELDED } from "#client/cache/disk/space-sharing.ts";
import { publicPath } from "#client/cache/pool/directory-handle.ts";
import { isEncryptedPool } from "#client/cache/pool/pool-id.ts";
import { ControlError, type ControlledCaches } from "#client/control/control.ts";
import type { StatsSource } from "#client/control/stats.ts";
import type { ExclusiveStats } from "#client/fs/shard/write-behind.ts";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import type { Client } from "./open-client.ts";

/** `exclusive`: write-behind statistics of each namespace, null if it is off. `journalBytes`: the journal's share of the memory cache. */
export function controlledCaches(
  client: Client,
  exclusive: () => readonly (ExclusiveStats | null)[] = () => [],
  journalBytes = 0,
): ControlledCaches {
  const { arena, disk, node, policy, pool, settings, staging, store, lifecycle, transfer } = client;
  const stats: StatsSource = {
    reads: store.reads,
    latency: store.reads.latency,
    l1: () => {
      const entries = arena.cachedCount;
      return { maxBytes: arena.cellCount * BLOCK_BYTES + journalBytes, bytes: entries * BLOCK_BYTES, entries, evictions: arena.evictions };
    },
    l2: () => {
      const l2 = disk?.stats() ?? null;
      return l2 && { ...l2, outOfUse: client.poolRepair?.failure ?? l2.outOfUse };
    },
    policy: () => ({ ...policy }),
    datasets: () => staging?.datasets() ?? [],
    wipes: lifecycle.wipes,
    node: () => ({
      lies: node.lies,
      connected: node.connected,
      lostSince: node.lostSince?.toISOString() ?? null,
      refusal: node.refusal,
      credentialsExpire: client.expiry.end.toISOString(),
      credentialsState: client.expiry.state,
      renewalFailure: client.renewal.failure,
      unusedAccess: client.renewal.unusedAccess,
      ...(client.keys.grant === undefined ? {} : { isGrant: true }),
    }),
    exclusive: () => {
      const each = exclusive().filter((stats) => stats !== null);
      const sum = (of: (stats: ExclusiveStats) => number): number => each.reduce((total, stats) => total + of(stats), 0);
      if (each.length === 0) return null;
      return {
        held: sum((stats) => stats.held),
        recalled: sum((stats) => stats.recalled),
        refused: sum((stats) => stats.refused),
        unsent: sum((stats) => stats.unsent),
        lost: sum((stats) => stats.lost),
      };
    },
    transport: () => ({ fabric: transfer.fabric, ...transfer.totals }),
  };
  return {
    mode: settings.cacheMode,
    pool: pool === null ? null : { id: pool.id, path: publicPath(pool.path), encrypted: isEncryptedPool(pool.id) },
    stats,
    wipe: async () => {
      const before = { l1Bytes: stats.l1().bytes, l2Bytes: stats.l2()?.bytes ?? 0, datasets: stats.datasets().length };
      await lifecycle.wipe();
      return before;
    },
    yieldSpace: async (bytes) => {
      const isStaging = stats.datasets().some(({ state }) => state === "staging");
      return (await disk?.sharing.yield(bytes, isStaging)) ?? NOTHING_YIELDED;
    },
    staging: () => {
      if (staging !== null) return staging;
      const why = policy.staging_enabled ? "there is no disk cache to stage into" : "the cache policy does not allow staging";
      throw new ControlError("conflict", why);
    },
  };
}
