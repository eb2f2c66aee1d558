/** How long each test file took in a recorded run. `scripts/test --record-times` rewrites the tables in times/. */
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";

export interface Time {
  readonly seconds: number;
  /** The CPU time of all the file's processes, if it was measured. It tells a file that computes from one that waits. */
  readonly cpuSeconds?: number | undefined;
}

/** By the name of the job: a file's path, and its variant if it has one. */
export type Times = ReadonlyMap<string, Time>;

const HEADING = "file\tseconds\tCPU seconds";

export const timesFile = (size: "default" | "long"): string => join(import.meta.dir, "times", `${size}.tsv`);

export function readTimes(file: string): Times {
  const rows = existsSync(file) ? readFileSync(file, "utf8").trim().split(/\r?\n/).slice(1) : [];
  return new Map(
    rows.map((row) => {
      const [name = "", seconds, cpu] = row.split("\t");
      return [name, { seconds: Number(seconds), cpuSeconds: cpu === undefined ? undefined : Number(cpu) }];
    }),
  );
}

/** Rewrites the table for the jobs in `names`. A job that was not measured keeps its row, so each shard can record its own part. */
export function recordTimes(file: string, names: readonly string[], measured: Times): void {
  const before = readTimes(file);
  const rows = names.toSorted().flatMap((name) => {
    const time = measured.get(name) ?? before.get(name);
    return time === undefined ? [] : [`${name}\t${time.seconds.toFixed(1)}\t${time.cpuSeconds?.toFixed(1) ?? ""}`.trimEnd()];
  });
  writeFileSync(file, `${[HEADING, ...rows].join("\n")}\n`);
}
