import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { TRAINING } from "../tables/training.ts";
import { WORKLOADS } from "../tables/workloads.ts";
import { chartOf } from "./chart.ts";
import { headlineOf } from "./headline.ts";
import { publishedTable } from "./published.ts";
import { sectionOf, summaryOf, tableOf, withSections } from "./report.ts";

const ALL = { ext4: [100], kiseki: [20], "ceph-fuse": [4], SeaweedFS: [8], gocryptfs: [20], passthrough_ll: [40] };
const STAGED = { ext4: [9200], kiseki: [4700] };

const textOf = (path) => readFileSync(join(import.meta.dir, "../../..", path), "utf8");
const PAGE = textOf("docs/reference/BENCHMARKS.md");

/** The real rows, so that a renamed one fails here, and not at the end of a measurement. */
function published({ name, scenarios }) {
  const rows = scenarios.flatMap(({ rows }) => rows).map((row) => ({ ...row, values: row.name === "staged-epoch-110k" ? STAGED : ALL }));
  const measured = { base: "kiseki", peers: Object.keys(ALL).filter((peer) => peer !== "kiseki"), variants: [], rows };
  return publishedTable(withSections(PAGE, { [name]: `${tableOf(measured)}\n\n${summaryOf(measured)}` }), name);
}

test("the README and the chart have the figures of BENCHMARKS.md", () => {
  const [training, general] = [publishedTable(PAGE, TRAINING.name), publishedTable(PAGE, WORKLOADS.name)];
  expect(sectionOf(textOf("README.md"), "headline").trim()).toBe(headlineOf(training, general));
  expect(textOf("docs/pictures/performance.svg")).toBe(chartOf([general, training]));
});

test("the README gets the staged epoch of images, and the standing in the general workloads", () => {
  const readme = withSections(textOf("README.md"), { headline: headlineOf(published(TRAINING), published(WORKLOADS)) });
  const count = published(WORKLOADS).rows.size;
  expect(readme).toContain(
    "| first epoch over staged images of 110 KB |  |  |  |  | 0.51 |\n| the same without staging | 5.0 | 2.5 | 1.00 | 0.50 | 0.20 |",
  );
  expect(readme).toContain(`| ${count} general workloads, geometric mean | 5.0 | 2.5 | 1.00 | 0.50 | 0.20 |`);
  expect(readme).toContain(`by over 10 % | 0 | 0 | 0 | ${count} | ${count} |`);
});
