import { expect, test } from "bun:test";
import { planReaders } from "./reader-plan.ts";

test.each([
  [2, {}, 3, false],
  [9.5, {}, 12, true],
  [64, {}, 16, true],
  [64, { memoryScale: 1 / 7 }, 2, false],
  [2, { transferWorkers: 8 }, 8, true],
  [2, { transferWorkers: 32 }, 16, true],
  [2, { readerThreads: 12, memoryScale: 1 / 7 }, 12, true],
  [64, { readerThreads: 0, transferWorkers: 8 }, 0, false],
])("%d CPUs with %j get %d reader threads", (cpus, given, count, takesTinyFiles) => {
  expect(planReaders({ readerThreads: null, transferWorkers: null, ...given }, cpus)).toEqual({ count, takesTinyFiles });
});
