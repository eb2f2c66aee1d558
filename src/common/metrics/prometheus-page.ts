/**
 * Renders Prometheus's text format, and is the entry to src/common/metrics. Hot paths count in plain numbers (operation-times.ts,
 * latency-histogram.ts), and each scrape builds a new registry from their snapshots. Names follow
 * https://prometheus.io/docs/practices/naming/: base units in the name, and _total on counters.
 */
import { Counter, Gauge, type Metric, Registry } from "prom-client";
import { violationCount } from "./invariants.ts";
import { LATENCY_BOUNDS_SECONDS, type LatencySnapshot } from "./latency-histogram.ts";
import type { OperationSnapshot } from "./operation-times.ts";

export const METRICS_CONTENT_TYPE = Registry.PROMETHEUS_CONTENT_TYPE;

type Labels = Readonly<Record<string, string>>;
export type Sample = readonly [labels: Labels, value: number];

/** Every second of the 27 bounds, from 16 us to 17 s, because each is a time series for every operation and tenant. */
const OPERATION_BOUNDS: readonly number[] = Array.from({ length: 11 }, (_, i) => 4 + 2 * i);
const ALL_BOUNDS: readonly number[] = LATENCY_BOUNDS_SECONDS.map((_, i) => i);

export class PrometheusPage {
  readonly #registry = new Registry();

  gauge(name: string, help: string, samples: readonly Sample[]): void {
    const gauge = new Gauge({ name, help, labelNames: labelNames(samples), registers: [this.#registry] });
    for (const [labels, value] of samples) gauge.set(labels, value);
  }

  counter(name: string, help: string, samples: readonly Sample[]): void {
    const counter = new Counter({ name, help, labelNames: labelNames(samples), registers: [this.#registry] });
    for (const [labels, value] of samples) counter.inc(labels, value);
  }

  /** Adds a histogram. `bounds` has indexes of LATENCY_BOUNDS_SECONDS. */
  histogram(
    name: string,
    help: string,
    samples: readonly (readonly [labels: Labels, value: LatencySnapshot])[],
    bounds: readonly number[] = ALL_BOUNDS,
  ): void {
    const values = samples.flatMap(([labels, { counts, count, sumSeconds }]) => [
      ...bounds.map((bound) => ({
        metricName: `${name}_bucket`,
        labels: { ...labels, le: LATENCY_BOUNDS_SECONDS[bound] },
        value: counts.slice(0, bound + 1).reduce((sum, inBucket) => sum + inBucket, 0),
      })),
      { metricName: `${name}_bucket`, labels: { ...labels, le: "+Inf" }, value: count },
      { metricName: `${name}_sum`, labels, value: sumSeconds },
      { metricName: `${name}_count`, labels, value: count },
    ]);
    // prom-client's Histogram cannot take existing counts, and its registry needs only these two members.
    const metric = { name, get: async () => ({ name, help, type: "histogram", values, aggregator: "sum" }) };
    this.#registry.registerMetric(metric as unknown as Metric);
  }

  /**
   * Three metrics for operations of a kind: `${prefix}_duration_seconds` with their count, `${prefix}_errors_total`, and
   * `${prefix}_content_bytes_total`.
   */
  operations(prefix: string, what: string, all: readonly (readonly [labels: Labels, Readonly<Record<string, OperationSnapshot>>])[]): void {
    const each = all.flatMap(([labels, byName]) =>
      Object.entries(byName).map(([operation, done]) => [{ ...labels, operation }, done] as const),
    );
    this.histogram(
      `${prefix}_duration_seconds`,
      `${what}: latency in seconds.`,
      each.map(([labels, { latency }]) => [labels, latency]),
      OPERATION_BOUNDS,
    );
    this.counter(
      `${prefix}_errors_total`,
      `${what}: failures by error. Some are normal, such as the lookup of a missing name.`,
      each.flatMap(([labels, { errors }]) => Object.entries(errors).map(([error, count]): Sample => [{ ...labels, error }, count])),
    );
    this.counter(
      `${prefix}_content_bytes_total`,
      `${what}: bytes of file content transferred.`,
      each.filter(([, { bytes }]) => bytes > 0).map(([labels, { bytes }]): Sample => [labels, bytes]),
    );
  }

  /** The standard process metrics of Prometheus's client libraries. */
  process({ startedAt, cpuSeconds, residentBytes }: ProcessNumbers): void {
    this.gauge("process_start_time_seconds", "Start time of the process, in seconds since the Unix epoch.", [[{}, startedAt / 1_000]]);
    this.counter("process_cpu_seconds_total", "User and system CPU time of the process, in seconds.", [[{}, cpuSeconds]]);
    this.gauge("process_resident_memory_bytes", "Resident memory of the process, in bytes.", [[{}, residentBytes]]);
    this.counter("kiseki_invariant_violations_total", "Failed internal assertions. Each is a bug; the log has the details.", [
      [{}, violationCount()],
    ]);
  }

  text(): Promise<string> {
    return this.#registry.metrics();
  }
}

export interface ProcessNumbers {
  /** The process's start, in milliseconds since 1970. */
  readonly startedAt: number;
  readonly cpuSeconds: number;
  readonly residentBytes: number;
}

/** The current resource usage of this process. */
export function processNumbers(): ProcessNumbers {
  const { user, system } = process.cpuUsage();
  return {
    startedAt: Date.now() - process.uptime() * 1_000,
    cpuSeconds: (user + system) / 1e6,
    residentBytes: process.memoryUsage.rss(),
  };
}

function labelNames(samples: readonly Sample[]): string[] {
  return [...new Set(samples.flatMap(([labels]) => Object.keys(labels)))];
}

/** One sample for each key, under this label. */
export function by(label: string, values: Readonly<Record<string, number>>): Sample[] {
  return Object.entries(values).map(([key, value]) => [{ [label]: key }, value]);
}
