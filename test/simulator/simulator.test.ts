/** Searches for broken promises with the simulator. */
import { expect, test } from "bun:test";
import { SEED, SIMULATOR_S } from "../random/settings.ts";
import { MAIN, simulate, TIMEOUT_MS } from "./run-simulator.ts";

/** With their share of the time. */
const TOPOLOGIES = [
  { topology: "node", share: 2 / 3 },
  { topology: "cluster", share: 1 / 3 },
];

test.each(TOPOLOGIES)(
  "no seed breaks a promise: $topology",
  async ({ topology, share }) => {
    const { status, output } = await simulate(MAIN, "--topology", topology, "--seed", SEED, "--seconds", Math.ceil(share * SIMULATOR_S));
    console.log(output);
    expect(output).toMatch(/^[1-9]\d* seeds from \d+, 0 with findings\n$/);
    expect(status).toBe(0);
  },
  SIMULATOR_S * 1_000 + TIMEOUT_MS,
);
