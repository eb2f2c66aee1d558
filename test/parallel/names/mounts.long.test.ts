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
  // The listers cache up to 2,100 names of one directory. Their delays would add up to more than a call may take.
  const delayOf = (profile: Profile, choices: number[]) => chance.pick(profile === "listers" ? [0] : choices);
  return [
    ...ALL_PROFILES.map((profile) => ({
      ...job(profile),
      rounds: 40,
      notificationDelayMs: delayOf(profile, [1, 3, 10]),
      roundTripMs: chance.pick([0, 4]),
    })),
    ...ALL_PROFILES.map((profile) => ({ ...job(profile), rounds: 3, notificationDelayMs: delayOf(profile, [0, 3]), faults: FAULTS })),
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
