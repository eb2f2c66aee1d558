/** The node's process-wide counters, apart from client requests. They are plain numbers, read on demand. */

import { LatencyHistogram } from "#common/metrics/latency-histogram.ts";
import { OperationTimes } from "#common/metrics/operation-times.ts";

export const nodeCounts = {
  /** fsync(2) and fdatasync(2) of journals, databases and their directories. */
  syncs: new LatencyHistogram(),
  syncFailures: 0,
  /** Deltas are applied in batches, each one append to a journal. */
  batches: 0,
  batchedDeltas: 0,
  /** Deltas that were built on an outdated version of a record. */
  conflicts: 0,
  /** The number of recalls, by the kind of lease. One recall can name many inodes. */
  recalls: { inode: 0, exclusive: 0, range: 0 },
  /** Leases that were recalled near a limit, and those that were not granted at one (coherence/leases/lease-budget.ts). */
  reclaimedLeases: 0,
  refusedLeases: 0,
  /** Chunks transferred on chunk-only connections, and the bytes in each direction. */
  carriedChunks: 0,
  carriedInBytes: 0,
  carriedOutBytes: 0,
  /** Reads of snapshots' metadata that this node served as a replica. */
  replicaReads: 0,
  /** Requests to an object store, by the names of ObjectDirectory's methods. */
  objectRequests: new OperationTimes<string>(),
  /** Reads of an object store's chunks, by the result of the node's disk cache. */
  chunkCacheHits: 0,
  chunkCacheMisses: 0,
  /** Chunks deleted by garbage collection. */
  collectedChunks: 0,
  collectionFailures: 0,
  /** Found by the current or the last scrub (scrubber.ts). */
  damagedChunks: 0,
  /** The time of the last scrub in ms since 1970, or 0 if there was none yet. */
  scrubbedAt: 0,
  /** The time of the last garbage collection in ms since 1970, or 0 if there was none yet. */
  collectedAt: 0,
};

/** The counters to which a chunk server in a child process contributes. */
const SERVER_COUNTERS = ["carriedChunks", "carriedInBytes", "carriedOutBytes", "chunkCacheHits", "chunkCacheMisses"] as const;
export type ServerCounts = Readonly<Record<(typeof SERVER_COUNTERS)[number], number>>;

function countsOf(value: (counter: keyof ServerCounts) => number): ServerCounts {
  return Object.fromEntries(SERVER_COUNTERS.map((counter) => [counter, value(counter)])) as ServerCounts;
}

export const NO_SERVER_COUNTS = countsOf(() => 0);

/** The counts of this process. */
export function serverCounts(): ServerCounts {
  return countsOf((counter) => nodeCounts[counter]);
}

export function addCounts(a: ServerCounts, b: ServerCounts): ServerCounts {
  return countsOf((counter) => a[counter] + b[counter]);
}
