/** Runs the simulator with many mounts that return to a slow node (docs/internals/SIMULATOR.md). */
import { expect, setDefaultTimeout, test } from "bun:test";
import { SEED } from "../../random/settings.ts";
import { IS_LONG } from "../../support/long.ts";
import { MAIN, SABOTAGED, simulate, TIMEOUT_MS } from "../run-simulator.ts";

const SEEDS = IS_LONG ? 60 : 1;
setDefaultTimeout(TIMEOUT_MS);

test.each(["node", "cluster"])(
  "[SHARE-4, SHARE-8, SHARE-10, SHARE-18, BUFFER-3] a mount that keeps trying loses nothing: %s",
  async (topology) => {
    const result = await simulate(MAIN, "--scenario", "crowd", "--topology", topology, "--seed", SEED, "--count", SEEDS);
    expect(result).toEqual({ status: 0, output: `${SEEDS} seeds from ${SEED}, 0 with findings\n` });
  },
);

test("each kind of loss is found if the grace period ends while mounts still queue", async () => {
  const { status, output } = await simulate(SABOTAGED, "fixed-grace", "--scenario", "crowd", "--seed", 1, "--count", 2, "--keep-going");
  for (const rule of ["a lock is lost", "a range is lost", "a batch is overtaken", "an open file is lost"]) expect(output).toContain(rule);
  expect(status).toBe(1);
});
