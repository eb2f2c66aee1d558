import { expect, test } from "bun:test";
import { holdClock, releaseClock, requestNowMs } from "./request-clock.ts";

test("the clock stands while it is held, and then runs again", () => {
  holdClock(0.5);
  const held = requestNowMs();
  releaseClock();
  const [before, running, after] = [performance.now(), requestNowMs(), performance.now()];
  expect(held).toBe(0.5);
  expect(running).toBeGreaterThanOrEqual(before);
  expect(running).toBeLessThanOrEqual(after);
});
