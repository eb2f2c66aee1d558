import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { TRAINING } from "../tables/training.ts";
import { WORKLOADS } from "../tables/workloads.ts";
import { headlineOf } from "./headline.ts";
import { withSections } from "./report.ts";

const ALL = { ext4: [100], kiseki: [20], "ceph-fuse": [4], SeaweedFS: [8], gocryptfs: [20], passthrough_ll: [40] };
const STAGED = { ext4: [9200], kiseki: [4700] };

/** The real rows, so that a renamed one fails here, and not at the end of a measurement. */
const measured = ({ scenarios }) => ({
  base: "kiseki",
  rows: scenarios.flatMap(({ rows }) => rows).map(({ name }) => ({ name, values: name === "staged-epoch-110k" ? STAGED : ALL })),
});

test("the README gets the staged epoch of images, and the standing in the general workloads", () => {
  const headline = headlineOf(measured(TRAINING), measured(WORKLOADS));
  const readme = withSections(readFileSync(join(import.meta.dir, "../../../README.md"), "utf8"), { headline });
  const count = measured(WORKLOADS).rows.length;
  expect(readme).toContain(
    "| first epoch over staged images of 110 KB |  |  |  |  | 0.51 |\n| the same without staging | 5.0 | 2.5 | 1.00 | 0.50 | 0.20 |",
  );
  expect(readme).toContain(`| ${count} general workloads, geometric mean | 5.0 | 2.5 | 1.00 | 0.50 | 0.20 |`);
  expect(readme).toContain(`by over 10 % | 0 | 0 | 0 | ${count} | ${count} |`);
});
