import { expect, test } from "bun:test";
import { RetryingThreads } from "./retrying-threads.ts";

test("[CRASH-1] the next process knows which threads are in their second attempt", () => {
  const slots = new Int32Array(4);
  const threads = new RetryingThreads(slots);
  for (const pid of [7, 8, 9, 7, 0]) threads.add(pid);
  threads.delete(8);
  const next = new RetryingThreads(slots);
  expect([7, 8, 9, 0].map((pid) => next.isFirstAttempt(pid))).toEqual([false, true, false, false]);
});

test("the oldest thread is evicted", () => {
  const slots = new Int32Array(2);
  const threads = new RetryingThreads(slots);
  for (const pid of [7, 8, 9]) threads.add(pid);
  expect([threads.pids, [...slots]]).toEqual([
    [8, 9],
    [9, 8],
  ]);
});
