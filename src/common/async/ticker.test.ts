import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { Ticker } from "./ticker.ts";

beforeEach(() => void jest.useFakeTimers());
afterEach(() => void jest.useRealTimers());

test("tickers that start at different times fire together, once in each period, until they stop", () => {
  const times: [number[], number[]] = [[], []];
  const tickers = times.map((seen) => {
    jest.advanceTimersByTime(300);
    return new Ticker(1_000, () => seen.push(performance.now()));
  });
  jest.advanceTimersByTime(3_000);
  for (const ticker of tickers) ticker.stop();
  jest.advanceTimersByTime(3_000);
  expect(times[1]).toHaveLength(3);
  expect(times[0].slice(-3)).toEqual(times[1]);
});

test("reschedule applies a shorter period at once, and does not restart a stopped ticker", () => {
  let [periodMs, ticks] = [60_000, 0];
  const ticker = new Ticker(
    () => periodMs,
    () => ticks++,
  );
  periodMs = 250;
  ticker.reschedule();
  jest.advanceTimersByTime(1_000);
  ticker.stop();
  ticker.reschedule();
  jest.advanceTimersByTime(1_000);
  expect(ticks).toBe(4);
});
