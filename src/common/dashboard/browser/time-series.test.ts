import { expect, test } from "bun:test";
import type { PageData } from "../page-data.ts";
import { quantileMs, TimeSeries } from "./time-series.ts";

const start: PageData = {
  kind: "mount",
  name: "/mnt",
  version: "1",
  startedAt: 1,
  problems: [],
  warnings: [],
  readBytes: 100,
  writtenBytes: 0,
  latency: [0, 0, 0],
  cache: { hits: 0, misses: 0 },
  space: [{ name: "memory", usedBytes: 1, totalBytes: 4 }],
  tables: [],
};

test("counters become rates; a restart or a missing response leaves a gap", () => {
  const series = new TimeSeries(start);
  series.add(start, 10_000);
  series.add({ ...start, readBytes: 300, latency: [0, 9, 1], cache: { hits: 3, misses: 1 } }, 12_000);
  expect(series.charts).toEqual({
    throughput: [[12], [100], [0]],
    latency: [[12], [0.002], [0.004]],
    cache: [[12], [75]],
    space: [[12], [25]],
  });
  series.gap(14_000);
  series.add({ ...start, startedAt: 2, readBytes: 5 }, 16_000);
  series.add({ ...start, startedAt: 2, readBytes: 5 }, 18_000);
  expect(series.charts.throughput).toEqual([
    [12, 14, 18],
    [100, null, 0],
    [0, null, 0],
  ]);
});

test("a quantile is the bound of its bucket", () => {
  expect(quantileMs([0, 0], 0.5)).toBeNull();
  expect(quantileMs([98, 0, 0, 2], 0.5)).toBe(0.001);
  expect(quantileMs([98, 0, 0, 2], 0.99)).toBe(0.008);
});
