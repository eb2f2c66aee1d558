/** The rule on virtual time, with transfers that time out as a connection's do. */
import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import type { TransferKind } from "./slow-servers.ts";
import { TransferWaits } from "./transfer-waits.ts";

const TIMEOUT_MS = 15_000;
const STEP_MS = 250;
const NEVER = Number.POSITIVE_INFINITY;

let waits: TransferWaits;
let movedAtMs: Map<string | null, number>;

beforeEach(() => {
  jest.useFakeTimers();
  movedAtMs = new Map();
  waits = new TransferWaits((server, isMoving) => movedAtMs.set(server, isMoving ? performance.now() : Number.NEGATIVE_INFINITY));
});
afterEach(() => {
  waits.close();
  jest.useRealTimers();
});

/** Starts a transfer that needs `ms`. Its `timedOutS` is its age at its timeout. */
function start(server: string, ms: number, { mayLeave = true, kind = "large writes" as TransferKind } = {}) {
  const wait = waits.begin(server, kind, mayLeave);
  const transfer = { isDone: false, timedOutS: null as number | null };
  const timer = setInterval(() => {
    const nowMs = performance.now();
    if (nowMs - wait.startMs >= ms) transfer.isDone = true;
    else if (nowMs >= Math.max(wait.startMs, movedAtMs.get(server) ?? 0) + TIMEOUT_MS)
      transfer.timedOutS = Math.round((nowMs - wait.startMs) / 1_000);
    else return;
    clearInterval(timer);
    waits.end(wait, transfer.isDone);
  }, STEP_MS);
  return transfer;
}

/** Calls `each` once a second, with the milliseconds that have passed. */
function pass(seconds: number, each: (ms: number) => void = () => {}): void {
  for (let second = 1; second <= seconds; second++) {
    jest.advanceTimersByTime(1_000);
    each(1_000 * second);
  }
}

test.each([1, 4, 15])("[TRANSFER-1] a queue of 90 s over %d servers times nothing out", (servers) => {
  const transfers = Array.from({ length: 15 }, (_, n) => start(`s${n % servers}`, 6_000 * (n + 1)));
  pass(91);
  expect(transfers.filter(({ isDone }) => isDone).length).toBe(15);
});

test("[TRANSFER-1] transfers wait behind other clients' chunks, although earlier ones were quick", () => {
  for (const server of ["a", "b", "c", "d", "e"]) start(server, STEP_MS);
  pass(1);
  const late = [start("a", 60_000), start("b", 60_000)];
  pass(61, (ms) => waits.noteProgress(ms));
  expect(late.map(({ isDone }) => isDone)).toEqual([true, true]);
});

test("[TRANSFER-1] a server is not left for one that was faster long ago", () => {
  const transfer = start("a", 60_000);
  start("b", 9_000);
  pass(61, (ms) => waits.noteProgress(ms));
  expect(transfer.isDone).toBeTrue();
});

test("[TRANSFER-2] the timeout runs from the start of an outage", () => {
  const transfer = start("a", NEVER);
  pass(40, (ms) => waits.noteProgress(ms));
  pass(60);
  expect(transfer.timedOutS).toBe(55);
});

test("[TRANSFER-2] quick transfers do not excuse a stuck one at the same server", () => {
  const stuck = start("a", NEVER);
  pass(60, () => start("a", STEP_MS));
  expect(stuck.timedOutS).toBe(15);
});

test.each([
  ["are faster", STEP_MS, {}, 15],
  ["are somewhat slow themselves", 3_000, {}, 15],
  ["are as slow", 20_000, {}, null],
  ["are faster only for another kind", STEP_MS, { kind: "large reads" as const }, null],
])("[TRANSFER-2] a server that progresses, while the others %s", (_, peerMs, options, timedOutS) => {
  const transfer = start("slow", 60_000);
  pass(61, (ms) => {
    waits.noteProgress(ms);
    for (const server of ["a", "b"]) start(server, peerMs, options);
  });
  expect(transfer.timedOutS).toBe(timedOutS);
});

test("[TRANSFER-2] a lone transfer leaves a server that is slower than the others just were, but only once", () => {
  start("a", STEP_MS);
  pass(1);
  const first = start("b", 60_000);
  pass(16, (ms) => waits.noteProgress(ms));
  expect(first.timedOutS).toBe(15);
  const repeated = start("c", 60_000, { mayLeave: false });
  pass(61, (ms) => {
    waits.noteProgress(ms);
    start("a", STEP_MS);
  });
  expect(repeated.isDone).toBeTrue();
});
