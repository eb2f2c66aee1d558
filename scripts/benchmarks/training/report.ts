/** Prints the results of the training benchmark as Markdown tables. A ratio is the median of the ratios within each round. */

import { median } from "../median.ts";
import { CLIENT_MAIN_THREAD, type Sample } from "./measure.ts";
import { MIB, type Row, type Target } from "./rows.ts";

/** Threads with less CPU time in a round are left out of the table. */
const SHOWN_CPU_MIN_SECONDS = 0.005;

export interface Result {
  readonly row: Row;
  /** One sample for each round, by subject. The first subject is compared with the others. */
  readonly samples: ReadonlyMap<string, readonly Sample[]>;
  readonly stagingSeconds: ReadonlyMap<string, number>;
}

function format(value: number): string {
  if (!Number.isFinite(value)) return "";
  return value < 100 ? value.toFixed(2) : Math.round(value).toLocaleString("en");
}

const totalCpu = (sample: Sample): number => Object.values(sample.cpuSeconds).reduce((sum, seconds) => sum + seconds, 0);
const secondsOf = (sample: Sample): number => sample.seconds;
const fetchedOf = (samples: readonly Sample[]): number => median(samples.map((sample) => sample.fetchedBytes ?? Number.NaN));

function pairedRatio(these: readonly Sample[], those: readonly Sample[], figure: (sample: Sample) => number): number {
  return median(these.flatMap((sample, round) => (those[round] === undefined ? [] : [figure(sample) / figure(those[round])])));
}

function printTable(head: readonly string[], lines: readonly string[][]): void {
  console.log(`\n${[head, head.map(() => "---"), ...lines].map((cells) => `| ${cells.join(" | ")} |`).join("\n")}`);
}

function threadsOf(samples: readonly Sample[]): string {
  return [...new Set(samples.flatMap((sample) => Object.keys(sample.cpuSeconds)))]
    .map((name) => ({ name, seconds: median(samples.map((sample) => sample.cpuSeconds[name] ?? 0)) }))
    .filter(({ seconds }) => seconds >= SHOWN_CPU_MIN_SECONDS)
    .map(({ name, seconds }) => `${name} ${format(seconds)}`)
    .join(", ");
}

export function printRow({ row, samples, stagingSeconds }: Result): void {
  const [first = []] = samples.values();
  const lines = [...samples].map(([name, own]) => {
    const speeds = own.map((sample) => row.amount / sample.seconds);
    return [
      stagingSeconds.has(name) ? `${name}, staged in ${format(stagingSeconds.get(name) ?? 0)} s` : name,
      `${format(median(speeds))} (${format(Math.min(...speeds))} to ${format(Math.max(...speeds))})`,
      format(pairedRatio(own, first, secondsOf)),
      format(fetchedOf(own) / MIB),
      format(median(own.map((sample) => sample.droppedBytes ?? Number.NaN)) / MIB),
      format(median(own.map((sample) => sample.clientPeakBytes ?? Number.NaN)) / MIB),
      threadsOf(own),
    ];
  });
  printTable([row.name, row.unit, "speed of the first, of this", "MiB fetched", "MiB not cached", "client's MiB", "CPU seconds"], lines);
}

/** NaN: the subject of the comparison did not run. */
function figureOf({ row, samples }: Result, target: Target): [description: string, value: number] {
  const [own = []] = samples.values();
  const other = ("of" in target && samples.get(target.of)) || [];
  switch (target.figure) {
    case "speed":
      return [`speed, of ${target.of}`, pairedRatio(other, own, secondsOf)];
    case "time":
      return [`time, of ${target.of}`, pairedRatio(own, other, secondsOf)];
    case "cpu":
      return [`CPU of all processes, of ${target.of}`, pairedRatio(own, other, totalCpu)];
    case "fetched":
      return ["bytes fetched for each byte read", fetchedOf(own) / row.bytes];
    case "main thread":
      return [
        "main thread's seconds for each GiB",
        median(own.map((sample) => sample.cpuSeconds[CLIENT_MAIN_THREAD] ?? Number.NaN)) / (row.bytes / MIB / 1024),
      ];
  }
}

export function printTargets(results: readonly Result[]): void {
  // The targets are those of the first subject, so they mean nothing if that is a peer.
  const ofKiseki = results.filter(({ samples }) => samples.values().next().value?.[0]?.fetchedBytes != null);
  const lines = ofKiseki.flatMap((result) =>
    result.row.targets.flatMap((target) => {
      const [description, value] = figureOf(result, target);
      if (Number.isNaN(value)) return [];
      const [bound, isMet] = target.figure === "speed" ? ["at least", value >= target.limit] : ["at most", value <= target.limit];
      return [[result.row.name, description, format(value), `${bound} ${target.limit}`, isMet ? "met" : "missed"]];
    }),
  );
  if (lines.length > 0) printTable(["row", "figure", "measured", "target", "result"], lines);
}
