import { afterEach, beforeEach, expect, jest, mock, test } from "bun:test";
import { StoreQueue } from "./store-queue.ts";

const TIMEOUT_MS = 12_000;

beforeEach(() => jest.useFakeTimers());
afterEach(() => jest.useRealTimers());

test("[TRANSFER-1] a read waits for its first byte while the store completes transfers of the same queue", () => {
  const [queue, expire] = [new StoreQueue(), mock()];
  const end = queue.wait(TIMEOUT_MS, expire);
  for (let ms = 10_000; ms <= 60_000; ms += 10_000) {
    jest.advanceTimersByTime(10_000);
    queue.noteCompleted(ms);
    queue.noteCompleted(50);
  }
  expect(expire).not.toHaveBeenCalled();
  jest.advanceTimersByTime(TIMEOUT_MS + 500);
  expect([expire.mock.calls.length, end()]).toEqual([1, 60_500]);
});

test("[TRANSFER-2] a lost request expires in time, although quick transfers pass it", () => {
  const [queue, expire] = [new StoreQueue(), mock()];
  queue.wait(TIMEOUT_MS, expire);
  for (let second = 0; second < TIMEOUT_MS / 1_000; second++) {
    queue.noteCompleted(900);
    jest.advanceTimersByTime(1_000);
  }
  expect(expire).toHaveBeenCalledTimes(1);
});
