import { expect, test } from "bun:test";
import { Gathering } from "./gathering.ts";

test("reads gather only while the loop has to wait for a CPU", () => {
  const clock = { now: 0, waited: 0 };
  const gathering = new Gathering({ nowMs: () => clock.now, waitedMs: () => clock.waited });
  /** Simulates 1,000 rounds of a millisecond each, and counts those that gather. */
  const gatherings = (waitedPart) => {
    let count = 0;
    for (let round = 0; round < 1_000; round++) {
      const sleptMs = gathering.nextMs();
      if (sleptMs > 0) count++;
      clock.now += sleptMs + 1;
      clock.waited += waitedPart;
    }
    return count;
  };
  expect(gatherings(0.2)).toBe(0);
  expect(gatherings(0.3)).toBeGreaterThan(950);
  expect(gatherings(0.2)).toBeLessThan(20);
  expect(gatherings(0)).toBe(0);
});
