/** The details of `kiseki stats --operations`: each operation, retries and leases. */

import type { MountActivity } from "#client/control/mount-view.ts";
import { maxOf } from "#common/arrays.ts";
import { LATENCY_BOUNDS_SECONDS, latencyQuantile } from "#common/metrics/latency-histogram.ts";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import { columns } from "../shared/output/columns.ts";
import { humanBytes, humanSeconds } from "../shared/output/quantities.ts";
import type { Sample } from "./rates.ts";
import { shortNumber } from "./table.ts";

/** Stands for the last bucket, which has no bound: JSON has no Infinity. */
const LONGEST_SECONDS = maxOf(LATENCY_BOUNDS_SECONDS);

/** Quantiles are upper bounds of buckets that double. */
interface OperationRate {
  readonly operation: string;
  readonly perSecond: number;
  readonly p50Seconds: number;
  readonly p99Seconds: number;
}

export interface Details {
  /** The rates of FUSE operations, the most frequent first. */
  readonly fuse: readonly OperationRate[];
  readonly node: readonly OperationRate[];
  /** Bytes per second, counted in whole blocks. */
  readonly memoryReadBytes: number;
  /** Requests resent to the node per second, and requests that wait for it now. */
  readonly retries: number;
  readonly waiting: number;
  /** The numbers of inodes under a lease, and under an exclusive lease. */
  readonly leases: number;
  readonly exclusiveLeases: number;
}

function operationRates(before: MountActivity["fuse"], after: MountActivity["fuse"], seconds: number): OperationRate[] {
  const rates = Object.entries(after).map(([operation, { latency }]) => {
    // After a handover, the new process counts from 0.
    const counts = latency.counts.map((inBucket, i) => Math.max(inBucket - (before[operation]?.latency.counts[i] ?? 0), 0));
    const count = counts.reduce((sum, inBucket) => sum + inBucket, 0);
    const quantile = (q: number): number => Math.min(latencyQuantile({ counts, count, sumSeconds: 0 }, q) ?? 0, LONGEST_SECONDS);
    return { operation, perSecond: count / seconds, p50Seconds: quantile(0.5), p99Seconds: quantile(0.99) };
  });
  return rates.filter(({ perSecond }) => perSecond > 0).sort((a, b) => b.perSecond - a.perSecond);
}

/** Covers only the interval between the two samples. */
export function detailsBetween(before: Sample, after: Sample): Details {
  const seconds = Math.max(after.atMs - before.atMs, 1) / 1_000;
  return {
    fuse: operationRates(before.activity.fuse, after.activity.fuse, seconds),
    node: operationRates(before.activity.node.operations, after.activity.node.operations, seconds),
    memoryReadBytes: (Math.max(after.cache.reads.l1Hits - before.cache.reads.l1Hits, 0) * BLOCK_BYTES) / seconds,
    retries: Math.max(after.activity.node.repeated - before.activity.node.repeated, 0) / seconds,
    waiting: after.activity.node.waiting,
    leases: after.activity.leases,
    exclusiveLeases: after.cache.exclusive?.held ?? 0,
  };
}

/** A line, and a table. */
export function detailLines(details: Details): string[] {
  const rows = (["fuse", "node"] as const).flatMap((side) =>
    details[side].map(({ operation, perSecond, p50Seconds, p99Seconds }) => [
      `${side} ${operation}`,
      shortNumber(perSecond, 1_000),
      humanSeconds(p50Seconds),
      humanSeconds(p99Seconds),
    ]),
  );
  return [
    `${humanBytes(details.memoryReadBytes)}/s from memory, ${shortNumber(details.retries, 1_000)} retries/s, ${details.waiting} waiting for the node, ${details.leases} leases (${details.exclusiveLeases} exclusive)`,
    ...columns([["OPERATION", "OPS/S", "P50", "P99"], ...rows]),
  ];
}
