/** Writes figures into the manual, one table at a time. */
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { KISEKI } from "#test/support/harness.ts";
import { chartOf } from "./harness/chart.ts";
import { headlineOf } from "./harness/headline.ts";
import { describeMachine } from "./harness/machine.ts";
import { publishedTable } from "./harness/published.ts";
import { summaryOf, tableOf, withSections } from "./harness/report.ts";
import { type Measured, speedsOf } from "./harness/results.ts";
import { versionOf } from "./harness/version.ts";
import { TRAINING } from "./tables/training.ts";
import { WORKLOADS } from "./tables/workloads.ts";

const REPO = join(import.meta.dir, "../..");
const PAGE = "docs/reference/BENCHMARKS.md";

function rewrite(name: string, sections: Readonly<Record<string, string>>): void {
  const path = join(REPO, name);
  writeFileSync(path, withSections(readFileSync(path, "utf8"), sections));
  console.log(`wrote ${name}: ${Object.keys(sections).join(", ")}`);
}

export async function publish(result: Measured): Promise<void> {
  const { version, commit } = await versionOf(KISEKI);
  const summary = result.peers.length > 0 ? [summaryOf(speedsOf(result))] : [];
  const date = new Date().toISOString().slice(0, 10);
  const origin = `Measured on ${date} with kiseki ${version} (commit ${commit}), on ${await describeMachine()}.`;
  rewrite(PAGE, { [result.name]: [tableOf(result), ...summary, origin].join("\n\n") });

  const page = readFileSync(join(REPO, PAGE), "utf8");
  const [training, general] = [publishedTable(page, TRAINING.name), publishedTable(page, WORKLOADS.name)];
  writeFileSync(join(REPO, "docs/pictures/performance.svg"), chartOf([general, training]));
  rewrite("README.md", { headline: headlineOf(training, general) });
}
