import { expect, test } from "bun:test";
import { chartOf } from "./chart.ts";
import { publishedTable } from "./published.ts";
import { comparisonOf, ratio, summaryOf, tableOf, withSections } from "./report.ts";
import { pairedRatio } from "./results.ts";

const MEASURED = {
  name: "table",
  base: "ours",
  peers: ["disk", "peer"],
  variants: [],
  hasOnlyRatios: false,
  rows: [
    {
      name: "read",
      unit: "MiB/s",
      values: { disk: [1000, 2000, 900], ours: [500, 1000, 450], peer: [125, 1000, 225] },
      against: { old: { ours: [400, 800, 360] } },
    },
    { name: "write", unit: "MiB/s", values: { disk: [100], ours: [5], peer: [10] }, against: {} },
    { name: "stage", unit: "files/s", values: { ours: [12_345, 12_345] }, against: {} },
  ],
};

test("a ratio pairs the values of each turn, so neither a drift of the machine nor one stalled turn moves it", () => {
  const drift = [1, 3, 0.5, 2, 1.5];
  const ours = drift.map((speed, turn) => (turn === 1 ? 0.01 : 2 * speed));
  const { low, median, high } = pairedRatio(ours, drift);
  for (const value of [low, median, high]) expect(value).toBeCloseTo(2);
});

test("swapping the subjects inverts a ratio and its quartiles, and a subject that did not run has none", () => {
  const [there, back] = [pairedRatio([1, 16], [1, 1]), pairedRatio([1, 1], [1, 16])];
  expect([there.low, there.median, there.high, 1 / back.high, 1 / back.median, 1 / back.low].map(Math.round)).toEqual([2, 4, 8, 2, 4, 8]);
  expect(pairedRatio([1, 2], undefined).median).toBeNaN();
});

test("a ratio has a third digit only between 1 and 2", () => {
  expect([0.0421, 0.994, 0.996, 1.104, 1.996, 12.3, 99.7, 1234].map(ratio)).toEqual([
    "0.042",
    "0.99",
    "1.00",
    "1.10",
    "2.0",
    "12",
    "100",
    "1,200",
  ]);
});

test("a table has the base's median and its ratio to each peer, and nothing for a peer that did not run", () => {
  expect(tableOf(MEASURED).split("\n")).toEqual([
    "| row | unit | ours | ours ÷ disk | ours ÷ peer | turns |",
    "|---|---|--:|--:|--:|--:|",
    "| read | MiB/s | 500 | 0.50 (0.50–0.50) | 2.0 (1.41–2.8) | 3 |",
    "| write | MiB/s | 5 | 0.050 (0.050–0.050) | 0.50 (0.50–0.50) | 1 |",
    "| stage | files/s | 12,000 |  |  | 2 |",
  ]);
});

test("a table of variants can leave out the base's figures", () => {
  const rows = [{ name: "read", unit: "MiB/s", values: { ours: [100], tuned: [300] }, against: {} }];
  expect(tableOf({ ...MEASURED, peers: [], variants: ["tuned"], hasOnlyRatios: true, rows }).split("\n")).toEqual([
    "| row | unit | tuned ÷ ours | turns |",
    "|---|---|--:|--:|",
    "| read | MiB/s | 3.0 (3.0–3.0) | 1 |",
  ]);
});

test("a table can have the figures of its variants, and a ratio of 0", () => {
  const rows = [
    { name: "none", unit: "bytes/byte", values: { ours: [1, 1], tuned: [0, 0] }, against: {} },
    { name: "some", unit: "bytes/byte", values: { ours: [1, 1, 1, 1, 1], tuned: [0, 0, 0, 0.5, 2] }, against: {} },
  ];
  expect(tableOf({ ...MEASURED, peers: [], variants: ["tuned"], hasVariantFigures: true, rows }).split("\n")).toEqual([
    "| row | unit | ours | tuned | tuned ÷ ours | turns |",
    "|---|---|--:|--:|--:|--:|",
    "| none | bytes/byte | 1 | 0 | 0 (0–0) | 2 |",
    "| some | bytes/byte | 1 | 0 | 0 (0–0.50) | 5 |",
  ]);
});

test("the summary counts losses, and the comparison names the other binary", () => {
  expect(summaryOf(MEASURED).split("\n").slice(2)).toEqual(["| disk | 0.16 | 0 | 0 | 2 |", "| peer | 1.00 | 1 | 0 | 1 |"]);
  expect(comparisonOf(MEASURED, ["old"])).toContain(
    "| this build ÷ old |\n|---|---|---|--:|\n| read | ours | MiB/s | 1.25 (1.25–1.25) |\n",
  );
});

const PAGE = withSections("<!-- table --><!-- end -->", { table: `${tableOf(MEASURED)}\n\n${summaryOf(MEASURED)}\n\nMeasured today.` });

test("a published table gives back its medians and its summary", () => {
  const { base, peers, rows, standings } = publishedTable(PAGE, "table");
  expect([base, ...peers]).toEqual(["ours", "disk", "peer"]);
  expect([...rows].map(([name, ratios]) => [name, Object.fromEntries(ratios)])).toEqual([
    ["read", { disk: 0.5, peer: 2 }],
    ["write", { disk: 0.05, peer: 0.5 }],
    ["stage", {}],
  ]);
  expect(Object.fromEntries(standings)).toEqual({ disk: { mean: "0.16", slower: "2" }, peer: { mean: "1.00", slower: "1" } });
});

test("the chart has a mark for each ratio, and one for each entry of its legend", () => {
  const chart = chartOf([publishedTable(PAGE, "table")]);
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
