import { expect, spyOn, test } from "bun:test";
import { pollUntil } from "./poll.ts";

test("the first result that is neither false nor null ends the polling, even 0", async () => {
  const results = [false, null, 0, 1];
  expect(await pollUntil(async () => results.shift(), { everyMs: 1 })).toBe(0);
  expect(results).toEqual([1]);
});

test("a probe that outlasts the timeout is followed by one more", async () => {
  let [nowMs, calls] = [0, 0];
  using _clock = spyOn(performance, "now").mockImplementation(() => nowMs);
  const stalledProbe = () => {
    nowMs += 1_000;
    return ++calls > 1;
  };
  expect(await pollUntil(stalledProbe, { everyMs: 1, timeoutMs: 500 })).toBe(true);
});

test("a timeout or an abort returns the last result", async () => {
  expect(await pollUntil(() => null, { everyMs: 1, timeoutMs: 5 })).toBeNull();
  expect(await pollUntil(() => false, { everyMs: 1, stop: AbortSignal.timeout(5) })).toBe(false);
});
