/** Writes figures into the manual, one table at a time. */
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { KISEKI, runOk } from "#test/support/harness.ts";
import { chartOf } from "./harness/chart.ts";
import { headlineOf } from "./harness/headline.ts";
import { describeMachine } from "./harness/machine.ts";
import { progressOf } from "./harness/progress.ts";
import { summaryOf, tableOf, withSections } from "./harness/report.ts";
import { type Measured, speedsOf } from "./harness/results.ts";
import type { Plan } from "./harness/rounds.ts";
import { KISEKI_DEFAULT } from "./subjects/kiseki.ts";
import { LATE_S3 } from "./tables/streams.ts";
import { TRAINING } from "./tables/training.ts";
import { WORKLOADS } from "./tables/workloads.ts";

const REPO = join(import.meta.dir, "../..");
const ALL_ROWS_PAGE = "docs/reference/BENCHMARKS.md";
const MAIN_ROWS_PAGE = "docs/reference/PERFORMANCE.md";
/** The rows that MAIN_ROWS_PAGE repeats, by table. Its text describes them. */
const MAIN_ROWS: Readonly<Record<string, readonly string[]>> = {
  [TRAINING.name]: ["staged-epoch-110k", "epoch-cold-110k", "epoch-warm-110k", "checkpoint", "weights-mmap-cold"],
  [WORKLOADS.name]: ["seq-write", "seq-read-cold", "rand-read-4k", "small-create", "small-stat-cold", "small-read-cold", "fsync-append"],
};
/** The last published results of each table, for the figures that combine several tables. */
const KEPT = join(REPO, "dist/bench-published.json");

interface Published extends Measured {
  /** The version that --against has named. */
  readonly other: string | null;
}

async function versionOf(binary: string): Promise<string> {
  const [version, commit] = (await runOk(binary, ["--version"])).replace("commit: ", "").split("\n");
  return `${version} (commit ${commit})`;
}

function rewrite(name: string, sections: Readonly<Record<string, string>>): void {
  const path = join(REPO, name);
  writeFileSync(path, withSections(readFileSync(path, "utf8"), sections));
  console.log(`wrote ${name}: ${Object.keys(sections).join(", ")}`);
}

export async function publish(result: Measured, { rounds, against }: Plan): Promise<void> {
  const other = against === null ? null : await versionOf(against);
  const tables: Record<string, Published> = existsSync(KEPT) ? JSON.parse(readFileSync(KEPT, "utf8")) : {};
  tables[result.name] = { ...result, other };
  writeFileSync(KEPT, JSON.stringify(tables));

  const summary = result.subjects.includes(KISEKI_DEFAULT.name) ? [summaryOf(speedsOf(result), KISEKI_DEFAULT.name)] : [];
  const origin = `Measured on ${new Date().toISOString().slice(0, 10)} in ${rounds} rounds, with kiseki ${await versionOf(KISEKI)}.`;
  const compared = Object.values(tables).filter((table) => table.other === other);
  const run = `It ran on ${await describeMachine()}.`;
  rewrite(ALL_ROWS_PAGE, {
    run,
    [result.name]: [tableOf(result), ...summary, origin].join("\n\n"),
    ...(other === null ? {} : { against: progressOf(compared, other, LATE_S3.name) }),
  });

  const mainRows = MAIN_ROWS[result.name];
  if (mainRows === undefined) return;
  const rows = result.rows.filter(({ name }) => mainRows.includes(name));
  rewrite(MAIN_ROWS_PAGE, { run, [result.name]: tableOf({ ...result, rows }) });

  const [training, general] = [tables[TRAINING.name], tables[WORKLOADS.name]];
  if (training === undefined || general === undefined) return console.log("the chart and README.md need both training and workloads");
  writeFileSync(join(REPO, "docs/pictures/performance.svg"), chartOf([general, training]));
  rewrite("README.md", { headline: headlineOf(training, general, KISEKI_DEFAULT.name) });
}
