import { expect, test } from "bun:test";
import { MIB } from "#common/protocol/limits.ts";
import { isOnTmpfs, tmpfsLimitBytes } from "./tmpfs.ts";

test("a directory that does not exist yet is on the filesystem of its nearest ancestor", () => {
  expect(["/dev/shm/absent/cache", "/proc/absent/cache"].map(isOnTmpfs)).toEqual([true, false]);
});

test("L2 gets a quarter of the memory that the client leaves, and never nothing", () => {
  const limits = [4_096, 512, 300, Number.POSITIVE_INFINITY].map((mib) => tmpfsLimitBytes(mib * MIB, 256 * MIB) / MIB);
  expect(limits).toEqual([922, 26, 16, Number.POSITIVE_INFINITY]);
});
