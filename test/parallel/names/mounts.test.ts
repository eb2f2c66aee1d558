/** Several processes on each of three mounts change the names of one small tree at once. mounts.long.test.ts adds delays and faults. */
import { afterEach, expect, test } from "bun:test";
import { howToRepeat } from "../../random/settings.ts";
import { cleanUp } from "../../support/harness.ts";
import { ALL_PROFILES } from "./profiles.ts";
import { chosen, SETTINGS } from "./settings.ts";
import { type Job, violationsOf } from "./site.ts";

const JOBS: Omit<Job, "kind" | "seed">[] = [
  { profile: "uniform", rounds: 8 },
  { profile: "uniform", rounds: 8, hasTrash: true },
  { profile: "mixed", rounds: 12 },
  { profile: "removers", rounds: 10, notificationDelayMs: 3 },
  { profile: "claims", rounds: 10 },
  { profile: "movers", rounds: 6 },
  { profile: "touchers", rounds: 8 },
  { profile: "deleters", rounds: 8, hasTrash: true },
  { profile: "checkpoints", rounds: 8 },
  { profile: "outputs", rounds: 6 },
  { profile: "listers", rounds: 3 },
  { profile: "each", rounds: ALL_PROFILES.length },
];

afterEach(cleanUp);
console.log(howToRepeat("names/mounts.test"));

test.each(chosen(SETTINGS.flatMap((setting) => JOBS.map((job) => ({ ...setting, ...job })))))(
  "[SHARE-2, SHARE-17, DIFF-12, DIFF-13, DIFF-14, ATOMIC-1, ATOMIC-2, ATOMIC-3, ATOMIC-9] directory calls have one order, and none stalls: %j",
  async (job) => {
    expect(await violationsOf(job)).toBe("");
  },
);
