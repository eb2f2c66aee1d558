import { expect, test } from "bun:test";
import { MIB } from "#common/protocol/limits.ts";
import { memoryBudget } from "./memory-budget.ts";

const DEFAULTS = { cacheL1MaxBytes: 256 * MIB, hasDefaultL1: true, transferWorkers: null };

test.each([
  [Number.POSITIVE_INFINITY, 256, 8],
  [1_024, 256, 8],
  [512, 109, 3],
  [256, 36, 1],
  [170, 16, 1],
])("[JOB-6] under a limit of %d MiB, L1 defaults to %d MiB, with %d workers", (limit, l1, transferWorkers) => {
  expect(memoryBudget(DEFAULTS, limit * MIB, 8)).toMatchObject({ cacheL1MaxBytes: l1 * MIB, transferWorkers, warning: null });
});

test("[JOB-6] explicit sizes stay, and the warning names them", () => {
  expect(memoryBudget({ ...DEFAULTS, hasDefaultL1: false, transferWorkers: 8 }, 512 * MIB)).toMatchObject({
    cacheL1MaxBytes: 256 * MIB,
    transferWorkers: 8,
    warning: expect.stringMatching(/need 539M, .* limit of 512M, .* lower cache_l1_max=256M or transfer_workers=8$/),
  });
});

test("[JOB-6] explicit reader threads count against the limit", () => {
  expect(memoryBudget({ ...DEFAULTS, readerThreads: 16 }, 256 * MIB).warning).toMatch(/need 346M, .* lower reader_threads=16$/);
});

test("[JOB-6] the two mounts of a job share its limit", () => {
  const ofTwo = { ...DEFAULTS, heldBy: { pid: 1, startTicks: "", mounts: 2 } };
  expect(memoryBudget(ofTwo, 1_024 * MIB, 8)).toMatchObject({ cacheL1MaxBytes: 109 * MIB, transferWorkers: 3, warning: null });
  expect(memoryBudget(ofTwo, 256 * MIB, 8).warning).toMatch(/need 332M, .* limit of 256M, .*; raise the limit$/);
});

test("a limit that even the smallest sizes exceed gets a warning", () => {
  expect(memoryBudget(DEFAULTS, 64 * MIB).warning).toMatch(/need 166M, .* limit of 64M, .*; raise the limit$/);
});
