import { afterEach, beforeEach, expect, jest, spyOn, test } from "bun:test";
import { ConnectionWatch, type WatchedNode } from "./connection-watch.ts";

class FakeNode implements WatchedNode {
  connected = true;
  responses = true;
  lastResponseAtMs = performance.now();
  pings = 0;

  async call(): Promise<unknown> {
    this.pings++;
    await Bun.sleep(1);
    if (this.responses) this.lastResponseAtMs = performance.now();
    return {};
  }
}

const LIMIT_MS = 200;
let node: FakeNode;
let events: string[];
let watch: ConnectionWatch;
beforeEach(() => {
  // With real timers, a stall of the test process as long as the limit would look like a silent node.
  jest.useFakeTimers();
  node = new FakeNode();
  events = [];
  watch = new ConnectionWatch({
    node,
    maxDisconnectMs: LIMIT_MS,
    onExpired: (silentMs) => events.push(silentMs >= LIMIT_MS ? "expired" : "too early"),
    onBack: () => events.push("back"),
  });
});
afterEach(() => {
  watch.stop();
  jest.useRealTimers();
});

async function elapse(ms: number): Promise<void> {
  for (let i = 0; i < ms; i++) {
    jest.advanceTimersByTime(1);
    await Promise.resolve();
  }
}

async function elapseUntil(condition: () => boolean): Promise<void> {
  for (let i = 0; i < 2_000 && !condition(); i++) await elapse(5);
  expect(condition()).toBeTrue();
}

test("a node that responds, even only to pings, never times out", async () => {
  await elapseUntil(() => node.pings > 5);
  expect(events).toEqual([]);
  expect(watch.isOn).toBeFalse();
  expect(watch.isExpired).toBeFalse();
});

test("a lost connection reports one outage, then one expiry, and a response ends both", async () => {
  let heard = 0;
  watch.onBegin(() => heard++);
  const ignore = watch.onBegin(() => events.push("not wanted"));
  ignore();
  node.connected = false;
  expect(watch.isOn).toBeFalse();
  await elapseUntil(() => watch.isOn);
  await elapseUntil(() => events.length > 0);
  expect(watch.isExpired).toBeTrue();
  await elapse(LIMIT_MS);
  expect(events).toEqual(["expired"]);
  expect(heard).toBe(1);
  node.connected = true;
  node.lastResponseAtMs = performance.now();
  expect(watch.isOn).toBeFalse();
  expect(watch.isExpired).toBeFalse();
  await elapseUntil(() => events.length > 1);
  node.connected = false;
  node.responses = false;
  await elapseUntil(() => events.length > 2);
  expect(events).toEqual(["expired", "back", "expired"]);
});

test("a connected but silent node is waited for until the limit", async () => {
  node.responses = false;
  await elapseUntil(() => watch.isExpired);
  expect(watch.isOn).toBeFalse();
  expect(events).toEqual(["expired"]);
});

/** Moves the clock without running a timer, as in a process that was stopped. */
function pause(ms: number) {
  const now = performance.now.bind(performance);
  return spyOn(performance, "now").mockImplementation(() => now() + ms);
}

test("a pause of the process is no outage, until the node has had its time to respond", async () => {
  using _ = pause(6_000);
  node.connected = false;
  expect(watch.isOn).toBeFalse();
  await elapse(LIMIT_MS / 4);
  expect(watch.isOn).toBeFalse();
  await elapse(LIMIT_MS);
  expect(watch.isOn).toBeTrue();
});

test("a pause does not interrupt an outage", async () => {
  node.connected = false;
  await elapse(LIMIT_MS);
  using _ = pause(6_000);
  expect(watch.isOn).toBeTrue();
  await elapse(LIMIT_MS / 4);
  expect(watch.isOn).toBeTrue();
});
