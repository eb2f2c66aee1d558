/** Rates and quantiles of the last minutes, computed from polled counters. */
import type { PageCounters, PageSample } from "../page-data.ts";

/** This many points, two seconds apart, cover ten minutes. */
const POINTS_MAX = 300;

/** A column for each line of a chart; the first is the time in seconds since 1970. null: a gap. */
export type Series = (number | null)[][];

export interface Charts {
  readonly throughput: Series;
  readonly latency: Series;
  readonly cache: Series;
  readonly space: Series;
}

/** The bucket bound of quantile `q` in milliseconds, or null without observations. Bounds double from 1 us on. */
export function quantileMs(counts: readonly number[], q: number): number | null {
  const all = counts.reduce((sum, inBucket) => sum + inBucket, 0);
  if (all === 0) return null;
  let seen = 0;
  const bucket = counts.findIndex((inBucket) => {
    seen += inBucket;
    return seen >= q * all;
  });
  return 2 ** bucket / 1_000;
}

export class TimeSeries {
  readonly charts: Charts;
  #before: { readonly atMs: number; readonly data: PageCounters } | null = null;

  constructor(first: PageCounters) {
    const empty = (lines: number): Series => Array.from({ length: lines + 1 }, () => []);
    this.charts = { throughput: empty(2), latency: empty(2), cache: empty(1), space: empty(first.space.length) };
  }

  /** Adds the samples that the server took before `nowMs`. */
  addHistory(samples: readonly PageSample[], nowMs: number): void {
    for (const { counters, ageMs } of samples) this.add(counters, nowMs - ageMs);
  }

  add(data: PageCounters, atMs: number): void {
    const before = this.#before;
    this.#before = { atMs, data };
    // The process has restarted, which resets its counters.
    if (before === null || before.data.startedAt !== data.startedAt) return;
    const seconds = (atMs - before.atMs) / 1_000;
    const rate = (now: number, then: number): number => Math.max(0, now - then) / seconds;
    // Counts can decrease when a tenant moves to another node.
    const latency = data.latency.map((inBucket, i) => Math.max(0, inBucket - (before.data.latency[i] ?? 0)));
    const time = atMs / 1_000;
    push(this.charts.throughput, [time, rate(data.readBytes, before.data.readBytes), rate(data.writtenBytes, before.data.writtenBytes)]);
    push(this.charts.latency, [time, quantileMs(latency, 0.5), quantileMs(latency, 0.99)]);
    push(this.charts.cache, [time, hitShare(data, before.data) ?? (data.cache === null ? sum(latency) / seconds : null)]);
    push(this.charts.space, [
      time,
      ...data.space.map(({ usedBytes, totalBytes }) => (totalBytes === 0 ? 0 : (100 * usedBytes) / totalBytes)),
    ]);
  }

  /** Records a failed poll as a gap in the charts. */
  gap(atMs: number): void {
    this.#before = null;
    for (const series of Object.values(this.charts) as Series[]) push(series, [atMs / 1_000, ...series.slice(1).map(() => null)]);
  }
}

function hitShare({ cache }: PageCounters, { cache: before }: PageCounters): number | null {
  if (cache === null || before === null) return null;
  const [hits, misses] = [cache.hits - before.hits, cache.misses - before.misses];
  return hits + misses === 0 ? null : (100 * hits) / (hits + misses);
}

const sum = (values: readonly number[]): number => values.reduce((total, value) => total + value, 0);

function push(series: Series, values: readonly (number | null)[]): void {
  for (const [i, line] of series.entries()) {
    line.push(values[i] ?? null);
    if (line.length > POINTS_MAX) line.shift();
  }
}
