/** Runs the simulator on an S3 store that misbehaves (docs/internals/SIMULATOR.md). */
import { expect, setDefaultTimeout, test } from "bun:test";
import { join } from "node:path";
import { SEED, SIMULATOR_S } from "../../random/settings.ts";
import { run } from "../../support/run.ts";

/** Counts and not times, so that a slow machine deletes as many chunks. A cluster's seed takes four times as long. */
const RUNS = [
  { topology: "node", seeds: Math.ceil(SIMULATOR_S / 20) },
  { topology: "cluster", seeds: Math.ceil(SIMULATOR_S / 60) },
];
/** It may run at a low priority. */
const TIMEOUT_MS = 900_000 + 1_000 * SIMULATOR_S;
setDefaultTimeout(TIMEOUT_MS);

function simulate(entry: string, ...options: (string | number)[]) {
  return run(process.execPath, [join(import.meta.dir, entry), ...options.map(String), "--s3"], { timeoutMs: TIMEOUT_MS });
}

test.each(RUNS)("[CLUSTER-6, SPACE-1] no acknowledged chunk is lost, and every dead one goes: $topology", async ({ topology, seeds }) => {
  const { status, stdout, stderr } = await simulate("../main.ts", "--topology", topology, "--seed", SEED, "--count", seeds);
  console.log(stdout, stderr);
  expect(status).toBe(0);
  expect(Number(/^(\d+) chunks deleted$/m.exec(stdout)?.[1])).toBeGreaterThan(20 * seeds);
});

// Each search starts at a seed that has found the fault. If a change of the code makes that seed miss it, the search continues.
test.each([
  { lateMs: 0, fault: "s3-5xx", firstSeed: 3, rule: "a referenced chunk is deleted" },
  { lateMs: Number.POSITIVE_INFINITY, fault: "s3-403", firstSeed: 8, rule: "refused deletions leave chunks or keys" },
])("a client that misjudges $fault is found", async ({ lateMs, fault, firstSeed, rule }) => {
  const { status, stdout } = await simulate("sabotaged.ts", lateMs, "--faults", fault, "--seed", firstSeed, "--count", 100);
  expect([status, /^seed \d+: ([^:]+)/m.exec(stdout)?.[1]]).toEqual([1, rule]);
});
