/** scripts/bench runs every row on every subject. The data is tiny, so the figures mean nothing. */
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { KISEKI, runOk } from "../support/harness.ts";

const REPO = join(import.meta.dir, "../..");
const TIMEOUT_MS = 3_600_000;

/** Each row of the results' tables, with a dot in place of each figure. */
const shapeOf = (text) =>
  text
    .split("\n")
    .filter((line) => /^\| [\w.-]+ \| ([\w]+\/\w+|[KM]iB|m?s) \|/.test(line))
    .map((line) => line.replace(/(?<=\| )[\d,.]+( \([\d,.]+–[\d,.]+\))?(?= \|)/g, "."));

test(
  "the tables of BENCHMARKS.md have the rows and subjects that the benchmarks measure",
  async () => {
    const published = readFileSync(join(REPO, "docs/reference/BENCHMARKS.md"), "utf8");
    const options = { env: { KISEKI_BIN: KISEKI }, timeoutMs: TIMEOUT_MS };
    const printed = await runOk(join(REPO, "scripts/bench"), ["--size", "0.01", "--rounds", "1"], options);
    expect(shapeOf(printed).length).toBeGreaterThan(24);
    // These counts depend on neither the size nor the machine. They show that no cache hides the store, and that only one subject keeps pools.
    expect(printed).toContain("| first-job-fetched | bytes/byte | 1 | 1 |");
    expect(printed).toContain("| later-job-fetched | bytes/byte | 1 | 0 |");
    expect(shapeOf(printed)).toEqual(shapeOf(published));
    expect(readFileSync(join(REPO, "docs/reference/BENCHMARKS.md"), "utf8")).toBe(published);
  },
  TIMEOUT_MS,
);
