/** Writes figures into the manual, one table at a time. */
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { KISEKI } from "#test/support/harness.ts";
import { chartOf } from "./harness/chart.ts";
import { headlineOf } from "./harness/headline.ts";
import { describeMachine } from "./harness/machine.ts";
import { summaryOf, tableOf, withSections } from "./harness/report.ts";
import { type Measured, speedsOf } from "./harness/results.ts";
import { versionOf } from "./harness/version.ts";
import { TRAINING } from "./tables/training.ts";
import { WORKLOADS } from "./tables/workloads.ts";

const REPO = join(import.meta.dir, "../..");
const PAGE = "docs/reference/BENCHMARKS.md";
/** The last published results of each table, for the figures that combine several tables. */
const KEPT = join(REPO, "dist/bench-published.json");

function rewrite(name: string, sections: Readonly<Record<string, string>>): void {
  const path = join(REPO, name);
  writeFileSync(path, withSections(readFileSync(path, "utf8"), sections));
  console.log(`wrote ${name}: ${Object.keys(sections).join(", ")}`);
}

export async function publish(result: Measured): Promise<void> {
  const tables: Record<string, Measured> = existsSync(KEPT) ? JSON.parse(readFileSync(KEPT, "utf8")) : {};
  tables[result.name] = result;
  writeFileSync(KEPT, JSON.stringify(tables));

  const { version, commit } = await versionOf(KISEKI);
  const summary = result.peers.length > 0 ? [summaryOf(speedsOf(result))] : [];
  const date = new Date().toISOString().slice(0, 10);
  const origin = `Measured on ${date} with kiseki ${version} (commit ${commit}), on ${await describeMachine()}.`;
  rewrite(PAGE, { [result.name]: [tableOf(result), ...summary, origin].join("\n\n") });

  if (result.name !== TRAINING.name && result.name !== WORKLOADS.name) return;
  const [training, general] = [tables[TRAINING.name], tables[WORKLOADS.name]];
  if (training === undefined || general === undefined) return console.log("the chart and README.md need both training and workloads");
  writeFileSync(join(REPO, "docs/pictures/performance.svg"), chartOf([general, training]));
  rewrite("README.md", { headline: `${headlineOf(training, general)}\n\nAn ordinary user has mounted kiseki, as in a job.` });
}
