import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { DiskStallError, StallWatch } from "./stall-watch.ts";

let events: string[];
let watch: StallWatch;
beforeEach(() => {
  jest.useFakeTimers();
  events = [];
  watch = new StallWatch({ weightMax: 4, onStall: () => events.push("stall"), onResponsive: () => events.push("recovery") });
});
afterEach(() => jest.useRealTimers());

const settled = () => new Promise((resolve) => setImmediate(resolve));

test("an overdue read releases all callers, and the disk is used again when its reads have ended", async () => {
  const hung = Promise.withResolvers<string>();
  const start = (name: string) => () => {
    events.push(name);
    return hung.promise;
  };
  const results = Promise.allSettled([watch.run(4, start("first")), watch.run(1, start("queued"))]);
  jest.advanceTimersByTime(4_500);
  expect(events).toEqual(["first"]);
  jest.advanceTimersByTime(500);
  expect(await results).toEqual(Array(2).fill({ status: "rejected", reason: new DiskStallError() }));
  hung.resolve("late");
  await settled();
  expect(events).toEqual(["first", "stall", "recovery"]);
  expect(await watch.run(1, async () => "again")).toBe("again");
});

test("a slow disk is not a stalled disk: time in the queue does not count", async () => {
  const slow = () => new Promise((resolve) => setTimeout(resolve, 3_000, "read"));
  const results = Promise.all([watch.run(4, slow), watch.run(4, slow), watch.run(9, slow)]);
  for (let i = 0; i < 3; i++) {
    jest.advanceTimersByTime(3_000);
    await settled();
  }
  expect([await results, events]).toEqual([["read", "read", "read"], []]);
});
