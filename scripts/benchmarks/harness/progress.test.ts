import { expect, test } from "bun:test";
import { progressOf } from "./progress.ts";

const row = (name, unit, value, ...others) => ({
  name,
  unit,
  values: { ours: [value] },
  against: Object.fromEntries(others.map((other) => [other, { ours: [other === "itself" ? value : 1] }])),
});

test("each binary gets the README's rows, and means that cover each of its jobs once and no cost", () => {
  const general = [row("small-create", "files/s", 8, "old", "itself"), row("write", "MiB/s", 2, "old"), row("memory", "MiB", 50, "old")];
  const tables = [
    { name: "one", base: "ours", rows: general },
    {
      name: "two",
      base: "ours",
      rows: [row("stat", "files/s", 0.5, "old"), { ...row("stat-tuned", "files/s", 9, "old"), isRepeat: true }],
    },
  ];
  expect(
    progressOf(tables)
      .replaceAll(/ \(.*?\)/g, "")
      .split("\n"),
  ).toEqual([
    "| speed as a ratio to | old | itself |",
    "|---|--:|--:|",
    "| small-create | 8.0 | 1.00 |",
    "| mean of one | 4.0 | 1.00 |",
    "| mean of two | 0.50 |  |",
    "| mean of all these tables | 2.0 | 1.00 |",
    "| lowest row | stat 0.50 | small-create 1.00 |",
    "| highest row | small-create 8.0 | small-create 1.00 |",
  ]);
});
