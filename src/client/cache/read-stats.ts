/** Counts a mount's block reads by tier. The counters are plain fields, so counting costs one addition. */
import { LatencyHistogram } from "#common/metrics/latency-histogram.ts";

export class ReadStats {
  l1Hits = 0;
  l2Hits = 0;
  misses = 0;
  bypasses = 0;
  /** One observation for each read of a run of blocks. */
  readonly latency = { l1: new LatencyHistogram(), l2: new LatencyHistogram(), canonical: new LatencyHistogram() };
}
