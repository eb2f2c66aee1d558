import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { lookUpNothing } from "./store-probe.ts";

beforeEach(() => jest.useFakeTimers());
afterEach(() => jest.useRealTimers());

type Lookup = () => Promise<boolean>;
const works: Lookup = () => Promise.resolve(false);
const fails: Lookup = () => Promise.reject(new Error("AccessDenied"));
const hangs: Lookup = () => new Promise(() => undefined);
const takes5s: Lookup = () => new Promise((resolve) => setTimeout(resolve, 5_000, false));
const failsAfter5s: Lookup = () => takes5s().then(fails);

// The store treats the lookups as listed, and all further ones like the last.
test.each<[string, Lookup[], string, number]>([
  ["is healthy", [works], "passed after 0 s", 1],
  ["loses one request", [hangs, works], "passed after 1 s", 2],
  ["loses all requests for 7 s", [...Array(7).fill(hangs), works], "passed after 7 s", 8],
  ["refuses two requests", [fails, fails, works], "passed after 0 s", 3],
  ["fails a request after the verdict", [failsAfter5s, works], "passed after 1 s", 2],
  ["is slow", [takes5s, hangs], "passed after 5 s", 6],
  ["refuses all requests", [fails], "AccessDenied after 0 s", 3],
  ["is silent", [hangs], "waiting", 12],
])("[CLUSTER-27] the check of a store that %s", async (_, lookups, expected, requests) => {
  const ids = new Set<string>();
  const exists = (id: Uint8Array): Promise<boolean> => lookups[Math.min(ids.add(id.toHex()).size, lookups.length) - 1]();
  let [outcome, seconds] = ["waiting", 0];
  void lookUpNothing({ exists })
    .then(
      () => "passed",
      (error: Error) => error.message,
    )
    .then((verdict) => {
      outcome = `${verdict} after ${seconds} s`;
    });
  while (seconds < 30) {
    await new Promise((resolve) => setImmediate(resolve));
    seconds++;
    jest.advanceTimersByTime(1_000);
  }
  expect([outcome, ids.size]).toEqual([expected, requests]);
});
