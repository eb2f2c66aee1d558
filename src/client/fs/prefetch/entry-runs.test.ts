import { expect, test } from "bun:test";
import { EntryRuns } from "./entry-runs.ts";

const ENTRIES = 700_000;
const anywhere = (): number => Math.floor(Math.random() * ENTRIES);

/** Uses `count` entries, whose positions by name `positionOf` gives. The cache is emptied after every `cachedFor` of them. */
function costOf(count: number, positionOf: (i: number) => number, cachedFor = count): { requests: number; fetched: number } {
  const runs = new EntryRuns();
  const cached = new Set<number>();
  const cost = { requests: 0, fetched: 0 };
  for (let i = 0; i < count; i++) {
    const name = positionOf(i);
    if (i % cachedFor === 0) cached.clear();
    if (cached.has(name)) continue;
    const run = runs.miss({ listing: anywhere(), number: anywhere(), name });
    cost.requests++;
    cost.fetched += run?.window ?? 1;
    if (run?.order === "name") for (let step = 0; step < run.window; step++) cached.add(name + step * run.direction);
  }
  return cost;
}

test("eight processes that each go through their part are all followed", () => {
  expect(costOf(80_000, (i) => (i % 8) * 50_000 + Math.floor(i / 8)).requests).toBeLessThan(200);
});

test("a shuffled order fetches almost nothing ahead", () => {
  expect(costOf(10_000, anywhere).fetched).toBeLessThan(10_100);
});

test("the window stays small while another mount keeps recalling the entries", () => {
  expect(costOf(10_000, (i) => i, 5).fetched).toBeLessThan(50_000);
});
