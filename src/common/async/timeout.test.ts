import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { withStallTimeout, withTimeout } from "./timeout.ts";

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

test("work may take any time while it makes progress", async () => {
  let done = 0;
  const result = withStallTimeout(
    new Promise(() => {}),
    100,
    () => done,
    () => done,
  );
  for (let period = 0; period < 6; period++) {
    done = Math.min(5, done + 1);
    jest.advanceTimersByTime(100);
    await new Promise((resolve) => setImmediate(resolve));
  }
  expect(await result).toBe(5);
});
