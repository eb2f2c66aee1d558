import { afterEach, expect, jest, test } from "bun:test";
import { CounterHistory } from "./history.ts";

afterEach(() => jest.useRealTimers());

test("the history starts at once, keeps the newest 60 samples, and continues after a failure", () => {
  jest.useFakeTimers();
  let calls = 0;
  const errors: unknown[] = [];
  const counters = () => {
    if (++calls === 2) throw new Error("no disk");
    return { startedAt: 1, readBytes: calls, writtenBytes: 0, latency: [], cache: null, space: [] };
  };
  const history = new CounterHistory(counters, (error) => errors.push(error));
  const sampled = (): number[] => history.list().map((sample) => sample.counters.readBytes);
  expect(sampled()).toEqual([1]);
  for (let tick = 1; tick < 100; tick++) jest.advanceTimersToNextTimer();
  history.stop();
  jest.advanceTimersByTime(60_000);
  expect(sampled()).toEqual(Array.from({ length: 60 }, (_, i) => 41 + i));
  expect(errors).toEqual([new Error("no disk")]);
});
