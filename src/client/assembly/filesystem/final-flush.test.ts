import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { NodeWait } from "#client/cache/lifecycle/node-wait.ts";
import type { WaitMode } from "#common/config/mount-config.ts";
import { finalFlush } from "./final-flush.ts";

const HOUR_S = 3_600;

beforeEach(() => jest.useFakeTimers());
afterEach(() => jest.useRealTimers());

/** Seconds until a flush that never completes is abandoned; at most an hour. */
async function secondsWaited(mode: WaitMode, stop = new AbortController().signal, movingS = 0): Promise<number> {
  const node = { connected: false, leaseValidUntilMs: 0, lastResponseAtMs: 0, stalledCommit: null, connections: 1, lostSessions: 0 };
  const wait = new NodeWait(mode, 300_000, { hasGivenUp: false, leftMs: 0 }, node);
  const transfer = { movedAtMs: Number.NEGATIVE_INFINITY };
  const flushed = finalFlush(new Promise(() => {}), wait, transfer, stop);
  flushed.catch(() => {});
  let seconds = 0;
  for (; seconds < HOUR_S && Bun.peek.status(flushed) === "pending"; seconds++) {
    if (seconds < movingS) transfer.movedAtMs = performance.now() + 1_000;
    jest.advanceTimersByTime(1_000);
    await new Promise((resolve) => setImmediate(resolve));
  }
  return seconds;
}

test("[SHARE-6] after an unmount, unflushed changes wait for the node as long as a call would, and 30 s after SIGTERM", async () => {
  expect(await secondsWaited({ kind: "soft", timeoutMs: 1_000 })).toBe(30);
  expect(await secondsWaited({ kind: "default" })).toBe(300);
  expect(await secondsWaited({ kind: "hard" }, AbortSignal.abort())).toBe(30);
  expect(await secondsWaited({ kind: "hard" })).toBe(HOUR_S);
  expect(await secondsWaited({ kind: "soft", timeoutMs: 30_000 }, undefined, 100)).toBe(130);
});
