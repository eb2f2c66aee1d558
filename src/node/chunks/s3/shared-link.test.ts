import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { MIB } from "#common/protocol/limits.ts";
import { SharedLink } from "./shared-link.ts";
import { StoreQueue } from "./store-queue.ts";

const TIMEOUT_MS = 12_000;

beforeEach(() => jest.useFakeTimers());
afterEach(() => jest.useRealTimers());

/** Starts a transfer that begins again after each timeout, as the client's do. */
function start(link: SharedLink, bytes = 4 * MIB) {
  const begin = () =>
    link.begin(bytes, TIMEOUT_MS, () => {
      transfer.timeouts++;
      transfer.end(false);
      transfer.end = begin();
    });
  const transfer = { timeouts: 0, end: begin() };
  return transfer;
}

function startSixteen(queue = new StoreQueue()) {
  const link = new SharedLink(queue);
  const transfers = Array.from({ length: 16 }, () => start(link));
  return { link, transfers, expired: () => transfers.filter(({ timeouts }) => timeouts > 0).length };
}

test("on a slow link, all but one of sixteen transfers get sixteen times the timeout", () => {
  const { expired } = startSixteen();
  jest.advanceTimersByTime(16 * TIMEOUT_MS - 1_000);
  expect(expired()).toBe(1);
  jest.advanceTimersByTime(2_000);
  expect(expired()).toBe(16);
});

test("stalled transfers expire together once the retry of one has succeeded", () => {
  const { transfers, expired } = startSixteen();
  jest.advanceTimersByTime(TIMEOUT_MS + 1_000);
  transfers[15].end(true);
  jest.advanceTimersByTime(500);
  expect(expired()).toBe(16);
});

test("neither a refusal nor a small transfer at the link's rate proves that the others are stalled", () => {
  const { link, expired } = startSixteen();
  start(link).end(false);
  const small = start(link, MIB / 16);
  jest.advanceTimersByTime(2_000);
  small.end(true);
  jest.advanceTimersByTime(10 * TIMEOUT_MS);
  expect(expired()).toBe(1);
});

test("a transfer that hangs expires in real time once the others are done", () => {
  const queue = new StoreQueue();
  const link = new SharedLink(queue);
  const [hanging, other] = [start(link), start(link)];
  jest.advanceTimersByTime(4_000);
  expect(other.end(true)).toBeCloseTo(2_000);
  queue.noteCompleted(4_000);
  jest.advanceTimersByTime(11_500);
  expect(hanging.timeouts).toBe(0);
  jest.advanceTimersByTime(1_000);
  expect([hanging.timeouts, other.timeouts]).toEqual([1, 0]);
});

test("[TRANSFER-1] no transfer expires while the store works through a queue that other processes share", () => {
  const queue = new StoreQueue();
  const { transfers, expired } = startSixteen(queue);
  for (const [i, transfer] of transfers.entries()) {
    jest.advanceTimersByTime(TIMEOUT_MS - 1_000);
    queue.noteCompleted((i + 1) * (TIMEOUT_MS - 1_000));
    transfer.end(true);
  }
  expect(expired()).toBe(0);
});
