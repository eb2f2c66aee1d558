import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { withTimeout } from "./timeout.ts";

beforeEach(() => void jest.useFakeTimers());
afterEach(() => void jest.useRealTimers());

test("work that ends in time gives its result or failure, and leaves no timer", async () => {
  expect(await withTimeout(Promise.resolve(1), 100, () => 2)).toBe(1);
  await expect(withTimeout(Promise.reject(new Error("failed")), 100)).rejects.toThrow("failed");
  expect(jest.getTimerCount()).toBe(0);
});

test("late work gives the fallback, and its failure is then ignored", async () => {
  const work = Promise.withResolvers();
  const refuse = () => {
    throw new Error("late");
  };
  const results = Promise.allSettled([undefined, () => 2, refuse].map((whenLate) => withTimeout(work.promise, 100, whenLate)));
  jest.advanceTimersByTime(100);
  expect((await results).map(({ value, reason }) => reason?.message ?? value)).toEqual([undefined, 2, "late"]);
  work.reject(new Error("unhandled, it would fail this test"));
});
