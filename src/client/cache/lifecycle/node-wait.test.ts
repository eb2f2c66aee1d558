import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { guardedTransfer } from "#client/fs/shard/guarded-calls.ts";
import type { WaitMode } from "#common/config/mount-config.ts";
import { TransportError } from "#common/protocol/errors.ts";
import { ConnectionWatch } from "./connection-watch.ts";
import { NodeWait, type WaitedNode } from "./node-wait.ts";

const MAX_DISCONNECT_MS = 300_000;
const HOUR_MS = 3_600_000;

let watch: ConnectionWatch;
let node: { -readonly [K in keyof WaitedNode]: WaitedNode[K] };

beforeEach(() => {
  jest.useFakeTimers();
  node = { connected: false, leaseValidUntilMs: 0, lastResponseAtMs: 0, stalledCommit: null, connections: 1, lostSessions: 0 };
  const watched = Object.assign(node, { call: async () => ({}) });
  watch = new ConnectionWatch({ node: watched, maxDisconnectMs: MAX_DISCONNECT_MS, onExpired: () => {}, onBack: () => {} });
});

afterEach(() => {
  watch.stop();
  jest.restoreAllMocks();
  jest.useRealTimers();
});

const waitOf = (mode: WaitMode): NodeWait => new NodeWait(mode, MAX_DISCONNECT_MS, watch, node);

/** Uploads a chunk to a node that is back after `outageMs`. Returns the outcome and its time in seconds. */
async function upload(mode: WaitMode, outageMs: number): Promise<[string, number]> {
  const beginMs = performance.now();
  const attempt = async (timeoutMs: number): Promise<never> => {
    const leftMs = beginMs + outageMs - performance.now();
    jest.advanceTimersByTime(Math.min(timeoutMs, leftMs));
    if (leftMs > timeoutMs) throw new TransportError("timeout", "no response");
    return undefined as never;
  };
  const standing = { isRevoked: false, wait: waitOf(mode), watch, revoke: () => {} };
  const transfer = guardedTransfer(standing, { put: (...args) => attempt(args[3]), get: (...args) => attempt(args[3]) });
  const outcome = await transfer.put([], 0, { namespace: "default", epoch: 1 }).then(
    () => "ok",
    ({ kind }) => kind,
  );
  return [outcome, Math.round((performance.now() - beginMs) / 1_000)];
}

test.each([
  [{ kind: "soft", timeoutMs: 45_000 }, HOUR_MS, ["timeout", 45]],
  [{ kind: "default" }, 200_000, ["ok", 200]],
  [{ kind: "default" }, HOUR_MS, ["timeout", 300]],
  [{ kind: "hard" }, 5 * HOUR_MS, ["ok", 18_000]],
] as const)("a chunk transfer with %j in an outage of %d ms: %j", async (mode, outageMs, expected) => {
  expect(await upload(mode, outageMs)).toEqual([...expected]);
});

test("a mount that was frozen past max_disconnect_seconds wipes its caches, but its calls wait for the node", () => {
  const wait = waitOf({ kind: "default" });
  const frozenAtMs = performance.now();
  const clock = jest.spyOn(performance, "now").mockReturnValue(frozenAtMs + HOUR_MS);
  jest.advanceTimersByTime(1_000);
  expect([watch.isExpired, wait.hasGivenUp, wait.refusesReads]).toEqual([true, false, false]);
  clock.mockReturnValue(frozenAtMs + HOUR_MS + 31_000);
  expect([wait.hasGivenUp, wait.refusesReads, waitOf({ kind: "hard" }).refusesReads]).toEqual([true, true, false]);
});

test("calls behind a commit without an outcome fail at their own timeout, or after a second if the node is refused", () => {
  const wait = waitOf({ kind: "soft", timeoutMs: 10_000 });
  const timedOut = (): boolean[] => [500, 5_000, 10_000].map((ageMs) => wait.hasTimedOut(ageMs));
  expect(timedOut()).toEqual([false, false, false]);
  node.stalledCommit = "overdue";
  expect(timedOut()).toEqual([false, false, true]);
  node.stalledCommit = "failed";
  expect(timedOut()).toEqual([false, true, true]);
});
