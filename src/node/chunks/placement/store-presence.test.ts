import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { StorePresence } from "./store-presence.ts";

beforeEach(() => jest.useFakeTimers());
afterEach(() => jest.useRealTimers());

test("[CLUSTER-27] a lost read of the mark stalls the store's requests for only a second", async () => {
  let reads = 0;
  const presence = new StorePresence(() => (++reads === 1 ? new Promise(() => undefined) : Promise.resolve()));
  const waiting = Promise.all([presence.requireRecent(), presence.requireRecent()]);
  jest.advanceTimersByTime(1_000);
  await waiting;
  expect(reads).toBe(2);
});

test("a wrong mark fails the check, even if the next read would find the right one", async () => {
  let reads = 0;
  const presence = new StorePresence(() => (++reads === 1 ? Promise.reject(new Error("another store")) : Promise.resolve()));
  await expect(presence.requireRecent()).rejects.toThrow("another store");
  expect(reads).toBe(1);
});
