/** The node's cluster counters. They are process-wide, like ./node-counts.ts. */
import { LatencyHistogram } from "#common/metrics/latency-histogram.ts";

export const clusterCounts = {
  /** Confirmed log transactions: latency from the first attempt, number of changes, and bytes of values. */
  commits: new LatencyHistogram(),
  committedChanges: 0,
  committedBytes: 0,
  /** Attempts that failed or got no response. */
  commitFailures: 0,
  /** Successful and failed failovers to this node. */
  takeovers: 0,
  takeoverFailures: 0,
  leaseLosses: 0,
};
