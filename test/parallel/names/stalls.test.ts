import { expect, test } from "bun:test";
import type { Call, Kind } from "./history.ts";
import { findStall, followsChangeOfCachedName } from "./stalls.ts";

const LIMIT_MS = 6_000;

function stallOf(endMs: number, pauses: [number, number][], isComplete = true): string | undefined {
  const call = { kind: "rmdir", mount: 0, process: 0, at: { path: "p" }, beginMs: 1_000, endMs } as const;
  return findStall({ calls: [call], pauses, isComplete }, () => LIMIT_MS)?.split("\n")[0];
}

test("a call is a stall only above the limit", () => {
  expect([7_000, 7_001].map((endMs) => stallOf(endMs, []))).toEqual([undefined, "a call took 6001 ms"]);
});

test("only the part of a pause that overlaps the call is discounted", () => {
  expect(stallOf(11_000, [[2_000, 6_000]])).toBeUndefined();
  expect(stallOf(11_000, [[0, 2_000]])).toBe("a call took 9000 ms");
  expect(stallOf(11_000, [[11_000, 20_000]])).toBe("a call took 10000 ms");
});

test("a long listing is a stall only if one of its reads is", () => {
  const stalls = [6_000, 6_001].map((toMs) => {
    const call = { kind: "list", mount: 0, process: 0, at: { path: "p" }, beginMs: 0, endMs: 9_000, slowestPart: [0, toMs] } as const;
    return findStall({ calls: [call], pauses: [], isComplete: true }, () => LIMIT_MS)?.split("\n")[0];
  });
  expect(stalls).toEqual([undefined, "a call took 6001 ms"]);
});

test("no pause excuses a job that has not ended", () => {
  expect(stallOf(20_000, [[0, 20_000]], false)).toBe("a process hangs or has failed");
});

const callAt = (beginMs: number, mount: number, kind: Kind, path: string, rest: Partial<Call> = {}): Call => ({
  ...{ kind, mount, process: mount, at: { path }, beginMs, endMs: beginMs + 1 },
  ...rest,
});
const LOOK = callAt(0, 0, "stat", "p/x");
const REMOVAL = callAt(10, 1, "unlink", "p/x");

test.each<[string, boolean, Call[], number?]>([
  ["the removal of a name that it has looked up", true, [LOOK, REMOVAL]],
  ["the removal of a name that it has listed", true, [callAt(0, 0, "list", "p", { names: ["x"] }), REMOVAL]],
  ["the removal of a name that it has created", true, [REMOVAL], 0],
  ["a rename onto a name that it has looked up", true, [LOOK, callAt(10, 1, "rename", "p/y", { to: { path: "p/x" } })]],
  ["a creation in a directory that may have settled", true, [callAt(-5_000, 0, "stat", "p/x"), callAt(10, 1, "excl", "p/x")]],
  ["a creation that has stalled too", false, [LOOK, callAt(10, 1, "excl", "p/x", { endMs: 5_000 })]],
  ["a creation in a new directory", false, [LOOK, callAt(10, 1, "excl", "p/x")]],
  ["the removal of another name", false, [LOOK, callAt(10, 1, "unlink", "p/y")]],
  ["the removal of a name that it looks up later", false, [REMOVAL, callAt(20, 0, "stat", "p/x")]],
  ["a removal that fails", false, [LOOK, { ...REMOVAL, error: "ENOENT" }]],
  ["its own removal", false, [LOOK, { ...REMOVAL, mount: 0 }]],
  ["a removal after the stall", false, [LOOK, callAt(6_000, 1, "unlink", "p/x")]],
  ["a change of attributes", false, [LOOK, callAt(10, 1, "chmod", "p/x")]],
])("%s excuses a sidecar's stall: %p", (...[, isExcused, calls, creator = 2]) => {
  const stalled = callAt(30, 0, "mkdir", "p/z", { endMs: 5_030 });
  expect(followsChangeOfCachedName(stalled, { tree: ["p/", "p/x"], calls: [...calls, stalled] }, creator)).toBe(isExcused);
});
