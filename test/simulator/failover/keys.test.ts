/** Runs the simulator with key changes on a cluster that fails (docs/internals/SIMULATOR.md). */
import { expect, setDefaultTimeout, test } from "bun:test";
import { SEED } from "../../random/settings.ts";
import { IS_LONG } from "../../support/long.ts";
import { MAIN, SABOTAGED, simulate, TIMEOUT_MS } from "../run-simulator.ts";

const SEEDS = IS_LONG ? 60 : 2;
setDefaultTimeout(TIMEOUT_MS);

test("[KEY-2, KEY-4] one file always opens the tenant, and a refused key change never takes effect", async () => {
  const result = await simulate(MAIN, "--scenario", "keys", "--seed", SEED, "--count", SEEDS);
  expect(result).toEqual({ status: 0, output: `${SEEDS} seeds from ${SEED}, 0 with findings\n` });
});

test("an owner that records a key before a quorum has it is found", async () => {
  const { status, output } = await simulate(SABOTAGED, "early-key", "--scenario", "keys", "--faults", "no-quorum", "--seed", 1);
  expect(output).toContain("a refused key change takes effect");
  expect(status).toBe(1);
});
