/** Runs the simulator on a cluster whose nodes fail in part, and with several tenants (docs/internals/SIMULATOR.md). */
import { expect, setDefaultTimeout, test } from "bun:test";
import { SEED } from "../../random/settings.ts";
import { IS_LONG, longTest } from "../../support/long.ts";
import { MAIN, simulate, TIMEOUT_MS } from "../run-simulator.ts";

setDefaultTimeout(TIMEOUT_MS);

async function expectNoFindings(seeds: number, ...options: string[]): Promise<void> {
  const result = await simulate(MAIN, ...options, "--seed", SEED, "--count", seeds);
  expect(result).toEqual({ status: 0, output: `${seeds} seeds from ${SEED}, 0 with findings\n` });
}

longTest("[CLUSTER-27, CLUSTER-28] a healthy owner keeps its tenant", () =>
  expectNoFindings(10, "--scenario", "unfit", "--faults", "replica-uplinks,data-network:blips"),
);

test("[CLUSTER-16, CLUSTER-17] a partial fault only pauses applications, and ownership settles", () =>
  expectNoFindings(IS_LONG ? 40 : 1, "--scenario", "unfit"));

test("[CLUSTER-18] tenants return home after a rolling restart", () =>
  expectNoFindings(IS_LONG ? 10 : 1, "--scenario", "homes", "--faults", "rolling-restart"));

longTest("tenants leave an unfit node, and return after it has recovered", () =>
  expectNoFindings(10, "--scenario", "homes", "--faults", "data-network,hung-disk,no-store"),
);
