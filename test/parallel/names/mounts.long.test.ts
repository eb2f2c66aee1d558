/** The profiles of mounts.test.ts with the seed's choice of options and delays, and with faults. */
import { afterEach, expect, test } from "bun:test";
import { Chance, howToRepeat } from "../../random/settings.ts";
import { cleanUp } from "../../support/harness.ts";
import { FAULTS } from "../history/faults.ts";
import { ALL_PROFILES, type Profile } from "./profiles.ts";
import { chosen, SETTINGS } from "./settings.ts";
import { type Job, violationsOf } from "./site.ts";

/** A sidecar's mount may wait for the timeout of names several times in each of 40 rounds. */
const JOB_TIMEOUT_MS = 20 * 60_000;

function jobsOf({ kind, seed }: Pick<Job, "kind" | "seed">): Job[] {
  const chance = new Chance(seed);
  const job = (profile: Profile) => ({ kind, seed, profile, hasTrash: chance.below(2) === 0 });
  return [
    ...ALL_PROFILES.map((profile) => ({
      ...job(profile),
      rounds: 40,
      notificationDelayMs: chance.pick([1, 3, 10]),
      roundTripMs: chance.pick([0, 4]),
    })),
    ...ALL_PROFILES.map((profile) => ({ ...job(profile), rounds: 3, notificationDelayMs: chance.pick([0, 3]), faults: FAULTS })),
    ...(["uniform", "claims"] as const).map((profile) => ({ ...job(profile), rounds: 10, faults: ["failover"] as const })),
  ];
}

afterEach(cleanUp);
console.log(howToRepeat("--long names/mounts.long"));

test.each(chosen(SETTINGS.flatMap(jobsOf)))(
  "[SHARE-2, ATOMIC-1, CRASH-1, UPGRADE-1] directory calls have one order: %j",
  async (job) => {
    expect(await violationsOf(job)).toBe("");
  },
  JOB_TIMEOUT_MS,
);
