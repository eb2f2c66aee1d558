import { expect, test } from "bun:test";
import { chartOf } from "./chart.ts";
import { comparisonOf, summaryOf, tableOf, withSections } from "./report.ts";
import { pairedRatio } from "./results.ts";

const MEASURED = {
  name: "table",
  subjects: ["disk", "ours", "peer"],
  rows: [
    { name: "read", unit: "MiB/s", values: { disk: [1000, 2000], ours: [500, 1000], peer: [125, 250] }, against: { ours: [400, 800] } },
    { name: "write", unit: "MiB/s", values: { disk: [100, 100], ours: [5, 5], peer: [10, 10] }, against: {} },
    { name: "stage", unit: "files/s", values: { ours: [12_345, 12_345] }, against: {} },
  ],
};

test("a ratio pairs the values of each round", () => {
  expect(pairedRatio([1, 20, 30], [10, 2, 30])).toBeCloseTo(1);
  expect(pairedRatio([2, 80], [1, 10])).toBeCloseTo(4);
  expect(pairedRatio([1, 2], undefined)).toBeNaN();
});

test("a table has means and ratios to its first subject, and no figure for a subject that did not run", () => {
  expect(tableOf(MEASURED).split("\n")).toEqual([
    "| row | unit | disk | ours | peer | spread |",
    "|---|---|--:|--:|--:|--:|",
    "| read | MiB/s | 1,400 | 710 (0.51) | 180 (0.13) | 71 % |",
    "| write | MiB/s | 100 | 5 (0.050) | 10 (0.10) | 0 % |",
    "| stage | files/s |  | 12,300 |  | 0 % |",
  ]);
});

test("a ratio is the quotient of the figures next to it, whatever the order of the rounds", () => {
  const values = { disk: [264, 380, 250], ours: [304, 315, 190] };
  const table = tableOf({ name: "table", subjects: ["disk", "ours"], rows: [{ name: "stat", unit: "/s", values, against: {} }] });
  expect(table).toEndWith("| stat | /s | 290 | 260 (0.90) | 48 % |");
});

test("the summary counts losses, and the comparison names the other binary", () => {
  expect(summaryOf(MEASURED, "ours").split("\n").slice(2)).toEqual(["| disk | 0.16 | 0 | 0 | 2 |", "| peer | 1.4 | 1 | 0 | 1 |"]);
  expect(comparisonOf(MEASURED, "old")).toEndWith("| read | ours | MiB/s | 570 | 710 | 1.2 | 71 % |\n\ngeometric mean: 1.25");
});

test("the chart has a mark for each ratio, and one for each entry of its legend", () => {
  const chart = chartOf([MEASURED]);
  expect(chart.match(/<g /g)).toHaveLength(4 + 2);
  expect(chart).not.toMatch(/NaN|stage|undefined/);
});

test("only the marked sections of a document are replaced", () => {
  const document = "a\n<!-- one -->\nold\n<!-- end -->\nb\n<!-- two -->\nkept\n<!-- end -->\n";
  expect(withSections(document, { one: "$& new" })).toBe(
    "a\n<!-- one -->\n\n$& new\n\n<!-- end -->\nb\n<!-- two -->\nkept\n<!-- end -->\n",
  );
  expect(() => withSections(document, { three: "" })).toThrow("no section <!-- three -->");
});
