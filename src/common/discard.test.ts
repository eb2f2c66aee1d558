import { afterEach, expect, test } from "bun:test";
import { readFile } from "node:fs/promises";
import { logViolationsTo } from "#common/metrics/invariants.ts";
import { discard } from "./discard.ts";

afterEach(() => logViolationsTo(() => undefined));

function logged(): object[] {
  const lines: object[] = [];
  logViolationsTo((fields) => lines.push(fields));
  return lines;
}

test("a failure of the system is discarded in silence", async () => {
  const lines = logged();
  expect(await readFile("/nonexistent").catch(discard)).toBeUndefined();
  expect(lines).toEqual([]);
});

test.each([TypeError, RangeError, ReferenceError])("%p is reported, and not thrown", async (Bug) => {
  const lines = logged();
  const err = new Bug("a mistake");
  expect(await Promise.reject(err).catch(discard)).toBeUndefined();
  expect(lines).toEqual([{ invariant: "expected errors", count: 1, err }]);
});

test("a handler that expects one class still reports the others", () => {
  const lines = logged();
  discard(new RangeError("a short record"), RangeError);
  expect(lines).toEqual([]);
  discard(new TypeError("a mistake"), RangeError);
  expect(lines).toHaveLength(1);
});
