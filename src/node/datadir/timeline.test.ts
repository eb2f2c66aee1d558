import { expect, test } from "bun:test";
import { advanced, hasPosition, type Runs } from "./timeline.ts";

function afterRuns(runs: Runs, count: number): Runs {
  let result = runs;
  for (let i = 0; i < count; i++) result = advanced(result, "a", `run ${i}`).runs;
  return result;
}

test("a restored timeline does not regain a position by counting past it", () => {
  const snapshot = advanced([], "a", "first");
  const lost = advanced(snapshot.runs, "a", "first");
  const restored = afterRuns(snapshot.runs, 10);
  expect([hasPosition(restored, snapshot.position), hasPosition(restored, lost.position)]).toEqual([true, false]);
  expect(hasPosition([], snapshot.position)).toBeFalse();
});

test("the timeline stays small, and still accepts a disk that was away for many restarts", () => {
  const old = advanced([], "a", "first");
  const runs = afterRuns(old.runs, 1_000);
  expect([runs.length, hasPosition(runs, old.position)]).toEqual([64, true]);
  expect(hasPosition(runs, advanced(runs, "a", "a copy's").position)).toBeFalse();
});
