import { expect, test } from "bun:test";
import { findStall } from "./stalls.ts";

const LIMIT_MS = 6_000;

function stallOf(endMs: number, pauses: [number, number][], isComplete = true): string | undefined {
  const call = { kind: "rmdir", mount: 0, process: 0, at: { path: "p" }, beginMs: 1_000, endMs } as const;
  return findStall({ calls: [call], pauses, isComplete }, LIMIT_MS)?.split("\n")[0];
}

test("a call is a stall only above the limit", () => {
  expect([7_000, 7_001].map((endMs) => stallOf(endMs, []))).toEqual([undefined, "a call took 6001 ms"]);
});

test("only the part of a pause that overlaps the call is discounted", () => {
  expect(stallOf(11_000, [[2_000, 6_000]])).toBeUndefined();
  expect(stallOf(11_000, [[0, 2_000]])).toBe("a call took 9000 ms");
  expect(stallOf(11_000, [[11_000, 20_000]])).toBe("a call took 10000 ms");
});

test("no pause excuses a job that has not ended", () => {
  expect(stallOf(20_000, [[0, 20_000]], false)).toBe("a process hangs or has failed");
});
