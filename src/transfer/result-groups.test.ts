import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { ResultGroups } from "./result-groups.ts";

beforeEach(() => jest.useFakeTimers());
afterEach(() => jest.useRealTimers());

function started(count) {
  const sent = [];
  const groups = new ResultGroups((results) => sent.push(results));
  for (let i = 0; i < count; i++) groups.begun();
  return { groups, sent };
}

test("a busy Worker returns its results in fours, and the last ones at once", () => {
  const { groups, sent } = started(12);
  for (let id = 0; id < 12; id++) groups.ended(id);
  expect(sent).toEqual([[0, 1, 2, 3], [4, 5, 6, 7], [8, 9], [10], [11]]);
  expect(jest.getTimerCount()).toBe(0);
});

test("a result returns once the Worker is idle", () => {
  const { groups, sent } = started(8);
  groups.ended(0);
  groups.progressed();
  jest.advanceTimersByTime(4);
  expect(sent).toEqual([]);
  jest.advanceTimersByTime(4);
  expect(sent).toEqual([[0]]);
});

test("other transfers hold a result back for 40 ms at most", () => {
  const { groups, sent } = started(8);
  groups.ended(0);
  let ms = 0;
  for (; sent.length === 0 && ms < 1_000; ms++) {
    groups.progressed();
    jest.advanceTimersByTime(1);
  }
  expect([ms, sent]).toEqual([40, [[0]]]);
});
