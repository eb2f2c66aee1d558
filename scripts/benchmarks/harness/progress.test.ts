import { expect, test } from "bun:test";
import { progressOf } from "./progress.ts";

const row = (name, unit, value) => ({ name, unit, values: { ours: [value], late: [9] }, against: { ours: [1], late: [1] } });

test("the means cover each speed once, and neither costs nor the omitted subject", () => {
  const tables = [
    { name: "one", subjects: [], rows: [row("read", "MiB/s", 8), row("write", "MiB/s", 2), row("memory", "MiB", 50)] },
    { name: "two", subjects: [], rows: [row("stat", "files/s", 0.5)] },
  ];
  expect(progressOf(tables, "old", "late").split("\n").slice(2)).toEqual([
    "| one | 4.00 | write 2.00 | read 8.00 |",
    "| two | 0.50 | stat 0.50 | stat 0.50 |",
    "| all of these | 2.00 | stat 0.50 | read 8.00 |",
  ]);
});
