import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, tempDirectory } from "../support/resources.ts";
import { readTimes, recordTimes, type Time } from "./times.ts";

afterAll(cleanUp);

test("a recording replaces the rows that it measured, keeps the others, and drops those of deleted files", () => {
  const file = join(tempDirectory(), "times.tsv");
  const record = (names: string[], times: Record<string, Time>) => recordTimes(file, names, new Map(Object.entries(times)));
  record(["a", "b with wsync", "deleted"], { a: { seconds: 1 }, "b with wsync": { seconds: 2 }, deleted: { seconds: 3 } });
  record(["a", "b with wsync", "never run"], { a: { seconds: 4.26, cpuSeconds: 0 }, build: { seconds: 5 } });
  expect(Object.fromEntries(readTimes(file))).toEqual({ a: { seconds: 4.3, cpuSeconds: 0 }, "b with wsync": { seconds: 2 } });
});
