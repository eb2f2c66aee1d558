import { expect, test } from "bun:test";
import { isInSeries } from "./series.ts";

const [OLD, NEW] = ["2026-12-31T030000Z", "2027-01-01T030000Z"];
const NAMES = [
  ...["", "daily-", "daily-gpu-", "weekly-", "before-restore-", "exp1", "exp2"].map((prefix) => prefix + OLD),
  ...[`before-restore-${OLD}-2`, "daily-b", "v9", "v1.2", "paper-2026", "2026", "2026-12-31", "run1-20261231", "run2-20261231"],
];

test.each([
  [NEW, "", [OLD]],
  [`daily-${NEW}`, "daily-", [`daily-${OLD}`, "daily-b"]],
  [`daily-${NEW}`, "daily", [`daily-${OLD}`, "daily-b"]],
  [`daily-${NEW}`, "", [`daily-${OLD}`]],
  [`b${NEW}`, "b", []],
  [`exp1${NEW}`, "exp1", [`exp1${OLD}`]],
  ["2027-01-01", "", ["2026-12-31"]],
  ["run1-20270101", "", ["run1-20261231"]],
  ["v10", "", ["v9"]],
  ["latest", "", []],
])("[SNAP-11] the series of %s with the prefix %j", (name, prefix, series) => {
  expect(NAMES.filter((old) => isInSeries(old, name, prefix))).toEqual(series);
});
