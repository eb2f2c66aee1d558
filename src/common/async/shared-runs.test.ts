import { expect, test } from "bun:test";
import { SharedRuns } from "./shared-runs.ts";

test("callers that arrive during a run share the next one, even after a failure", async () => {
  const runs = new SharedRuns<string, number>();
  let count = 0;
  const run = async (): Promise<number> => ++count;
  const failed = runs.join("a", () => Promise.reject(new Error("first"))).catch(String);
  expect(await Promise.all([failed, runs.join("a", run), runs.join("a", run), runs.join("b", run)])).toEqual(["Error: first", 2, 2, 1]);
  expect(await runs.join("a", run)).toBe(3);
});
