/** The variables that choose among the jobs of the suites for names. */
import { integer, SEED } from "../../random/settings.ts";
import { PROFILES, type Profile } from "./profiles.ts";

export const SEEDS = Array.from({ length: integer("KISEKI_TEST_NAMES_SEEDS", 1) }, (_, index) => SEED + index);
/** Whether a job plays its remaining rounds after a violation. */
export const GOES_ON = integer("KISEKI_TEST_NAMES_KEEP_GOING", 0) > 0;

const ONLY = process.env.KISEKI_TEST_NAMES_PROFILE;
if (ONLY !== undefined && !(ONLY in PROFILES))
  throw new Error(`KISEKI_TEST_NAMES_PROFILE=${ONLY}: give one of ${Object.keys(PROFILES).join(", ")}`);

/** The jobs of the chosen profile, with the chosen number of rounds. */
export function chosen<Job extends { profile: Profile; rounds: number }>(jobs: readonly Job[]): Job[] {
  return jobs
    .filter(({ profile }) => profile === (ONLY ?? profile))
    .map((job) => ({ ...job, rounds: integer("KISEKI_TEST_NAMES_ROUNDS", job.rounds) }));
}
