import { expect, test } from "bun:test";
import { screenOf } from "./screen.ts";

test("a table of long labels fits the terminal, and keeps its figures and both ends of each label", () => {
  const rows = Array.from({ length: 5_000 }, (_, job) => [`alice@${"x".repeat(100)}:job-${job}`, "1,234,567"]);
  const table = { header: ["LABEL", "REQUESTS/S"], rows };
  const lines = Bun.stripANSI(screenOf(["heading"], table, table, Number.POSITIVE_INFINITY, { columns: 40, rows: 24 })).split("\n");
  expect(lines).toHaveLength(24);
  expect(lines.filter((line) => line.length > 40)).toEqual([]);
  expect(lines[3]).toMatch(/^alice@x+~x+:job-0 +1,234,567$/);
  expect(lines.filter((line) => line.endsWith("more"))).toEqual(["and 4,988 more", "and 4,996 more"]);
});
