/**
 * Cache statistics of a mount or staging daemon: the body of GET /stats, the output of `kiseki cache stats --json`, and the source of the
 * Prometheus metrics. The caches count in plain fields, which are read on request.
 */
import { z } from "zod";
import type { StagedDataset } from "#client/staging/reports.ts";
import { openEnum } from "./open-enum.ts";

const CREDENTIALS_STATES = ["valid", "expiring", "flushing", "closing", "expired", "refused"] as const;
export type CredentialsState = (typeof CREDENTIALS_STATES)[number];

const count = z.number().nonnegative();

const latencySchema = z.object({ counts: z.array(count), count, sumSeconds: count });

export const stagedDatasetSchema = z.object({
  path: z.string(),
  state: openEnum<StagedDataset["state"]>(),
  files: count,
  bytes: count,
  stagedAt: z.string().nullable(),
  keptPool: z.string().optional(),
  warmed: z.boolean().optional(),
});
/** A StagedDataset, as another process reports it. */
export type ReportedDataset = z.infer<typeof stagedDatasetSchema>;

export const cacheStatsSchema = z.object({
  version: z.string(),
  pid: z.int().positive(),
  kind: openEnum<"mount" | "stage">(),
  mountpoint: z.string().nullable(),
  tenant: z.string(),
  startedAt: z.string(),
  /** The pool of the disk cache. null: nothing is kept on disk (bypass). */
  pool: z.object({ id: z.string(), path: z.string(), encrypted: z.boolean() }).nullable(),
  mode: openEnum<"pinned" | "organic" | "bypass">(),
  /** The effective policy, by the names that `kiseki policy` uses. */
  policy: z.record(z.string(), z.unknown()),
  /**
   * Read counts, in blocks of 64 KiB. l1Hits counts reads served from memory. l2Hits, misses and bypasses count blocks fetched from the
   * disk or a node, including read-ahead. A block that two readers wait for counts once.
   */
  reads: z.object({ l1Hits: count, l2Hits: count, misses: count, bypasses: count }),
  latency: z.object({ l1: latencySchema, l2: latencySchema, canonical: latencySchema }),
  l1: z.object({ maxBytes: count, bytes: count, entries: count, evictions: count }),
  l2: z
    .object({
      maxBytes: count,
      /** The bytes of chunks and images on the disk. */
      bytes: count,
      pinnedBytes: count,
      /** The number of chunks. */
      entries: count,
      /** Inserted blocks of 64 KiB. */
      insertions: count,
      /** Blocks that are still to be written. */
      queued: count,
      /** Blocks that were not inserted, because the disk did not keep up. */
      dropped: count,
      /** Blocks that were not inserted, because the cache was full of pinned or more valuable data. */
      refused: count,
      evictions: count,
      /** Fault counts, by kind: "crc", "short", "io", "no_space", ... */
      faults: z.record(z.string(), count),
      /** Why the disk is out of use. null: it is in use. */
      outOfUse: z.string().nullable(),
    })
    .nullable(),
  datasets: z.array(stagedDatasetSchema),
  /** Wipe counts, by reason: "requested", "disconnected" or "revoked". */
  wipes: z.record(z.string(), count),
  node: z.object({
    /** Invalid responses: mismatched with their request, or with inconsistent records. */
    lies: count,
    connected: z.boolean(),
    /** When the connection was lost, in ISO 8601. null: connected. */
    lostSince: z.string().nullable(),
    /** When the client's certificate expires. */
    credentialsExpire: z.string(),
    /** Present if the credentials are a grant. */
    isGrant: z.literal(true).optional(),
    /** See client/assembly/credentials/expiry.ts. */
    credentialsState: z.enum(CREDENTIALS_STATES),
    /** Why the latest credentials are not in use. null: they are. */
    renewalFailure: z.string().nullable(),
    /** Present if a renewed grant has more access than the mount can use. */
    unusedAccess: z.string().optional(),
    /** Why the client refuses the responding node. null: it does not, or no node responds. */
    refusal: z.string().nullable(),
  }),
  /** Exclusive leases held, recalled and refused, and changed records that are not yet on the node. null: write-behind is off. */
  exclusive: z.object({ held: count, recalled: count, refused: count, unsent: count, lost: count }).nullable(),
  /** Chunk transfers. */
  transport: z.object({
    /** libfabric's name of the fabric; null: TLS alone. */
    fabric: z.string().nullable(),
    /** Threads that use the fabric now. During the backoff after a failure they use TLS. */
    openPaths: count,
    fabricTransfers: count,
    fabricBytes: count,
    tlsTransfers: count,
    tlsBytes: count,
    /** TLS transfers that first failed on the fabric. */
    fallbacks: count,
    /** TLS transfers served by a chunk server other than the owner's process. */
    otherNodes: count,
    /** Transfers that a chunk server other than the owner's process could not serve, and that went elsewhere. */
    detours: count,
  }),
});
export type CacheStats = z.infer<typeof cacheStatsSchema>;

/** Identifies the reporting process. */
export type StatsIdentity = Pick<CacheStats, "version" | "pid" | "kind" | "mountpoint" | "tenant" | "startedAt">;
