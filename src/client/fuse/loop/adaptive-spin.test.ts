/** Simulates the request loop on a fake clock, with one wait in each millisecond. */
import { expect, test } from "bun:test";
import { AdaptiveSpin } from "./adaptive-spin.ts";

interface Machine {
  /** The next request arrives during the spin. */
  readonly isBusy: boolean;
  /** Except in every such millisecond, when the application computes. */
  readonly computesEveryMs?: number;
  /** The fraction of time that the thread waits for a CPU, with and without spinning. */
  readonly crowded?: { readonly spinning: number; readonly sleeping: number };
}

const IDLE_CPUS: Machine = { isBusy: true };

class Simulation {
  #nowMs = 0;
  #waitedMs = 0;
  readonly #spin: AdaptiveSpin;

  constructor() {
    this.#spin = new AdaptiveSpin({ nowMs: () => this.#nowMs, waitedMs: () => this.#waitedMs });
  }

  rest(ms: number): void {
    this.#nowMs += ms;
  }

  /** Returns the fraction of time spent spinning. */
  run(ms: number, { isBusy, computesEveryMs, crowded }: Machine): number {
    let spun = 0;
    for (let i = 0; i < ms; i++) {
      const spins = this.#spin.maySpin();
      if (spins) {
        spun++;
        this.#spin.spun(isBusy && (computesEveryMs === undefined || this.#nowMs % computesEveryMs !== 0));
      }
      this.#nowMs++;
      this.#waitedMs += (spins ? crowded?.spinning : crowded?.sleeping) ?? 0;
    }
    return spun / ms;
  }
}

test("with idle CPUs, a busy mount spins from its first request on and without interruption", () => {
  expect(new Simulation().run(60_000, IDLE_CPUS)).toBe(1);
});

test("occasional requests do not cause spinning", () => {
  expect(new Simulation().run(60_000, { isBusy: false })).toBeLessThan(0.02);
});

test("an application that computes between a quarter of its calls gets no spinning, and one that rarely does keeps it", () => {
  expect(new Simulation().run(60_000, { isBusy: true, computesEveryMs: 4 })).toBeLessThan(0.02);
  expect(new Simulation().run(60_000, { isBusy: true, computesEveryMs: 50 })).toBe(1);
});

test("three spins that find nothing end an attempt", () => {
  expect(new Simulation().run(10, { isBusy: false })).toBe(0.3);
});

test("spinning stops at once under CPU contention, and resumes afterwards", () => {
  const machine = new Simulation();
  machine.run(1_000, IDLE_CPUS);
  expect(machine.run(30_000, { isBusy: true, crowded: { spinning: 0.5, sleeping: 0.3 } })).toBeLessThan(0.001);
  expect(machine.run(1_000, IDLE_CPUS)).toBeGreaterThan(0.95);
});

test("spinning costs almost nothing if the contention shows only while it spins", () => {
  const machine = new Simulation();
  expect(machine.run(60_000, { isBusy: true, crowded: { spinning: 0.5, sleeping: 0 } })).toBeLessThan(0.02);
  machine.run(1_000, IDLE_CPUS);
  expect(machine.run(1_000, IDLE_CPUS)).toBe(1);
});

test("after an idle time, a new workload spins at once, and a disturbance costs it no long pause", () => {
  const machine = new Simulation();
  machine.run(5_000, { isBusy: false });
  machine.rest(2_000);
  expect(machine.run(10, { isBusy: true, crowded: { spinning: 0.5, sleeping: 0 } })).toBe(1);
  expect(machine.run(1_000, IDLE_CPUS)).toBeGreaterThan(0.95);
});

test("a short disturbance interrupts spinning only briefly", () => {
  const machine = new Simulation();
  machine.run(1_000, IDLE_CPUS);
  machine.run(10, { isBusy: true, crowded: { spinning: 0.5, sleeping: 0.5 } });
  expect(machine.run(1_000, IDLE_CPUS)).toBeGreaterThan(0.95);
});
