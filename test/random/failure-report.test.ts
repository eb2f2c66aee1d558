import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { failureReport } from "./failure-report.ts";
import { SEED } from "./settings.ts";

const isFalse = fc.property(fc.nat(), (size) => {
  if (size >= 10) throw new Error("the sizes differ");
});

test("a false property fails its test, and prints its seed", async () => {
  await expect(fc.assert(isFalse)).rejects.toThrow(`seed: ${SEED}`);
});

test("a model's failure has the command that repeats it, the shrunk operations and the cause", async () => {
  const plugins = [failureReport("consistency/model", ([size]) => [{ do: "truncate", args: ["f", size] }])];
  const failure = await fc.assert(isFalse, { plugins }).catch((error) => error);
  expect(failure.message.split("\n")).toEqual([
    `repeat with KISEKI_TEST_SEED=${SEED} scripts/test consistency/model`,
    expect.stringMatching(/^sequence \d+, shrunk \d+ times:$/),
    '  truncate("f", 10)',
    "the sizes differ",
  ]);
});
