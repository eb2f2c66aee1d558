/** Computes per-second rates from two samples of a mount's counters. */
import type { MountActivity } from "#client/control/mount-view.ts";
import type { CacheStats } from "#client/control/stats.ts";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";

export interface Sample {
  readonly atMs: number;
  readonly activity: MountActivity;
  readonly cache: CacheStats;
}

export interface Rates {
  /** The CPU usage, where 1 is one fully used core. */
  readonly cpu: number;
  readonly memoryBytes: number;
  readonly dirtyBytes: number;
  /** FUSE requests, and their mean latency (null without requests). */
  readonly fuseOperations: number;
  readonly fuseSeconds: number | null;
  readonly readBytes: number;
  readonly writtenBytes: number;
  /** Requests to the node, excluding chunk transfers. */
  readonly nodeRequests: number;
  readonly nodeSeconds: number | null;
  /** The cache hit ratio of block reads; null without reads. */
  readonly hitShare: number | null;
  readonly diskReadBytes: number;
  /** Chunk traffic in both directions. */
  readonly transferBytes: number;
}

interface Totals {
  count: number;
  seconds: number;
}

function totals(operations: MountActivity["fuse"]): Totals {
  const sum = { count: 0, seconds: 0 };
  for (const { latency } of Object.values(operations)) {
    sum.count += latency.count;
    sum.seconds += latency.sumSeconds;
  }
  return sum;
}

const average = (before: Totals, after: Totals): number | null =>
  after.count > before.count ? (after.seconds - before.seconds) / (after.count - before.count) : null;

export function ratesBetween(before: Sample, after: Sample): Rates {
  const seconds = Math.max(after.atMs - before.atMs, 1) / 1_000;
  const rate = (of: (sample: Sample) => number): number => Math.max(of(after) - of(before), 0) / seconds;
  const bytes = (operation: string) => (sample: Sample) => sample.activity.fuse[operation]?.bytes ?? 0;
  const hits = ({ cache }: Sample): number => cache.reads.l1Hits + cache.reads.l2Hits;
  const missed = ({ cache }: Sample): number => cache.reads.misses + cache.reads.bypasses;
  const blocks = rate((sample) => hits(sample) + missed(sample));
  const [fuseBefore, fuse] = [totals(before.activity.fuse), totals(after.activity.fuse)];
  const [nodeBefore, node] = [totals(before.activity.node.operations), totals(after.activity.node.operations)];
  return {
    cpu: rate(({ activity }) => activity.process.cpuSeconds),
    memoryBytes: after.activity.process.residentBytes,
    dirtyBytes: after.activity.dirty.bytes,
    fuseOperations: (fuse.count - fuseBefore.count) / seconds,
    fuseSeconds: average(fuseBefore, fuse),
    readBytes: rate(bytes("read")) + rate(bytes("open")),
    writtenBytes: rate(bytes("write")),
    nodeRequests: (node.count - nodeBefore.count) / seconds,
    nodeSeconds: average(nodeBefore, node),
    hitShare: blocks === 0 ? null : rate(hits) / blocks,
    diskReadBytes: rate(({ cache }) => cache.reads.l2Hits) * BLOCK_BYTES,
    transferBytes: rate(({ cache }) => cache.transport.fabricBytes + cache.transport.tlsBytes),
  };
}
